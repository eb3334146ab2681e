//! Receives one peer's stream, hands whole transactions to the applier, and confirms them.

use std::convert::Infallible;
use std::path::Path;

use quorate_core::Lsn;
use quorate_core::region::RegionStage;
use quorate_logical::pgoutput::Message;
use quorate_logical::{Event, Stream};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until, timeout};

use super::applier::{Applier, Transaction};
use super::spool::Spool;
use super::steps::parse;
use crate::limits::{BATCH_EVERY, BATCH_TRANSACTIONS, FEEDBACK_EVERY, PIECE_BYTES, SILENCE_MAX};
use crate::questions::Questions;
use crate::{Error, Region};

/// Applies a peer's changes until something fails.
pub(crate) async fn receive(
    region: &Region,
    mut applier: Applier,
    mut stream: Stream,
    questions: &Questions,
) -> Result<Infallible, Error> {
    let failed = Error::peer(&questions.address);
    let (mut inbox, mut feedback, begun) = (Inbox::default(), Feedback::default(), Instant::now());
    let (mut heard, mut next_batch) = (begun, begun);
    let mut ticks = interval(FEEDBACK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = ticks.tick() => {
                if heard.elapsed() > SILENCE_MAX {
                    return Err(failed(quorate_logical::Error::Silent(SILENCE_MAX)));
                }
                if inbox.whole.is_empty() && inbox.end > applier.applied() {
                    applier.skip_to(inbox.end).await?;
                }
                if feedback.advance(region.cluster.held()) < applier.applied() && feedback.waiting.is_none() {
                    feedback.waiting = Some(applier.flush().await?);
                }
                stream.confirm(feedback.confirmed).await.map_err(&failed)?;
                continue;
            }
            event = stream.receive(), if !inbox.is_full() => {
                inbox.add(event.map_err(&failed)?, &region.home.spool_dir)?;
            }
            () = sleep_until(next_batch), if !inbox.whole.is_empty() => {
                next_batch = Instant::now() + BATCH_EVERY;
                let is_joining = region.own().stage == RegionStage::Joining;
                let Described { tables, by } = std::mem::take(&mut inbox.described);
                let applying = async {
                    if !tables.is_empty() {
                        questions.check_types(&mut applier.db, &tables, &by).await?;
                    }
                    applier.apply(&mut inbox.whole, is_joining).await
                };
                let done = keep_alive(&mut stream, feedback.confirmed, applying).await?;
                inbox.remove(done);
            }
        }
        heard = Instant::now();
        if inbox.is_full() {
            next_batch = begun;
        }
    }
}

/// Repeats the last feedback during long work. Otherwise the peer would end the stream after its
/// `wal_sender_timeout`, and decode a large transaction again.
async fn keep_alive<T>(stream: &mut Stream, confirmed: Lsn, work: impl Future<Output = T>) -> T {
    let mut work = Box::pin(work);
    loop {
        match timeout(FEEDBACK_EVERY, &mut work).await {
            Ok(done) => return done,
            // The work needs no stream, and the next read reports the failure.
            Err(_) => drop(stream.confirm(confirmed).await),
        }
    }
}

/// Collects messages into transactions.
#[derive(Default)]
struct Inbox {
    whole: Vec<Transaction>,
    /// The bytes of these transactions in memory.
    bytes: usize,
    /// The messages of the next transaction.
    next: Spool,
    /// Whether a transaction has begun, and if so whether the peer has applied it for another region.
    is_foreign: Option<bool>,
    /// The position before which all transactions have arrived.
    end: Lsn,
    /// The ID of the transaction that has begun last.
    id: u32,
    described: Described,
}

/// The tables that the peer has described since the last batch. Their types may have changed.
#[derive(Default)]
struct Described {
    tables: Vec<String>,
    /// The IDs of the transactions that came with the descriptions.
    by: Vec<String>,
}

impl Inbox {
    fn add(&mut self, event: Event, dir: &Path) -> Result<(), Error> {
        let data = match event {
            Event::Data(data) => data,
            Event::Keepalive(end) => {
                if self.is_foreign.is_none() {
                    self.end = self.end.max(end);
                }
                return Ok(());
            }
        };
        match parse(&data)? {
            Message::Begin(id) => (self.is_foreign, self.id) = (Some(false), id),
            Message::Origin => self.is_foreign = Some(true),
            Message::Commit(commit) => {
                self.end = commit.end;
                if self.is_foreign.take() == Some(false) {
                    self.bytes += self.next.bytes();
                    self.whole.push(Transaction { spool: std::mem::take(&mut self.next), commit });
                }
            }
            // The peer describes a table only once, so the next transaction needs this.
            Message::Relation(table) => {
                if table.schema != "quorate" {
                    self.described.tables.push(format!("{}.{}", table.schema, table.name));
                    self.described.by.push(self.id.to_string());
                }
                self.next.push(&data, dir)?;
            }
            _ if self.is_foreign == Some(false) => self.next.push(&data, dir)?,
            _ => {}
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.whole.len() >= BATCH_TRANSACTIONS || self.bytes >= PIECE_BYTES
    }

    fn remove(&mut self, first: usize) {
        self.bytes -= self.whole.drain(..first).map(|one| one.spool.bytes()).sum::<usize>();
    }
}

/// The position that the peer may forget. A failover in this region loses no earlier change.
#[derive(Debug, Default)]
struct Feedback {
    confirmed: Lsn,
    /// A position of the peer, and the local WAL that a commit set must hold first.
    waiting: Option<(Lsn, Lsn)>,
}

impl Feedback {
    /// Returns the position to confirm, now that a commit set holds this much local WAL.
    fn advance(&mut self, held: Option<Lsn>) -> Lsn {
        if let Some((theirs, _)) = self.waiting.take_if(|(_, ours)| held >= Some(*ours)) {
            self.confirmed = theirs;
        }
        self.confirmed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_commit_set_holds_is_confirmed() {
        let mut feedback = Feedback { confirmed: Lsn(5), waiting: Some((Lsn(9), Lsn(100))) };
        let confirmed = [None, Some(Lsn(99)), Some(Lsn(100))].map(|held| feedback.advance(held));
        assert_eq!(confirmed, [Lsn(5), Lsn(5), Lsn(9)]);
    }
}
