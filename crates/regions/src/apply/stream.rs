//! Receives one peer's stream, hands whole transactions to the applier, and confirms them.

use std::path::Path;

use quorate_core::Lsn;
use quorate_logical::pgoutput::{Begin, Message};
use quorate_logical::{Event, Stream};
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep_until};

use super::applier::{Applier, Transaction};
use super::partial::Partial;
use super::spool::Spool;
use super::steps::parse;
use crate::limits::{BATCH_EVERY, BATCH_TRANSACTIONS, FEEDBACK_EVERY, PIECE_BYTES, SILENCE_MAX};
use crate::questions::Questions;
use crate::{Error, Region};

/// Applies a peer's changes until something fails. `partial` has a complete transaction that precedes
/// the stream, or nothing. Afterwards it has the transaction that was interrupted, if that is large.
pub(crate) async fn receive(
    region: &Region,
    (mut applier, mut stream): (Applier<'_>, Stream),
    questions: &Questions,
    partial: &mut Option<Partial>,
) -> Result<!, Error> {
    let (mut inbox, dir) = (Inbox::default(), region.home.spool_dir.as_path());
    if let Some(complete) = partial.take() {
        complete.replay(|data| inbox.add(Event::Data(data), dir)).await?;
    }
    let Err(error) = exchange(region, &mut applier, &mut stream, &mut inbox, questions).await;
    drop(stream);
    if error.is_interruption() && inbox.is_worth_keeping() {
        *partial = Box::pin(salvage(&mut applier, inbox, questions, dir)).await?;
    }
    Err(error)
}

/// Applies the transactions that have arrived, so that none of them travels again. Returns the
/// beginning of the next one.
async fn salvage(
    applier: &mut Applier<'_>,
    mut inbox: Inbox,
    questions: &Questions,
    dir: &Path,
) -> Result<Option<Partial>, Error> {
    while !inbox.whole.is_empty() && applier.overtaking.is_none() {
        let (mut batch, described) = (inbox.lend(), std::mem::take(&mut inbox.described));
        let sizes: Vec<_> = batch.iter().map(|one| one.spool.bytes()).collect();
        let done = apply(applier, &mut batch, described, questions).await?;
        inbox.take_back(batch, &sizes[..done]);
    }
    let Some(begin) = inbox.begin.filter(|_| applier.overtaking.is_none()) else { return Ok(None) };
    if inbox.is_foreign == Some(true) {
        // A stream leaves out each transaction whose commit record begins before the stream does.
        return applier.skip_to(Lsn(begin.commit.0 + 1)).await.map(|()| None);
    }
    applier.skip_to(inbox.end).await?;
    if inbox.next.in_memory().is_some() {
        return Ok(None);
    }
    Partial::new(begin, (applier.applied(), applier.slot_made), inbox.next, dir).await.map(Some)
}

/// Applies the first transactions of a batch, and returns their number.
async fn apply(
    applier: &mut Applier<'_>,
    batch: &mut [Transaction],
    Described { tables, by }: Described,
    questions: &Questions,
) -> Result<usize, Error> {
    // The types of whole schemas are equal under equal schema changes.
    if !tables.is_empty() && applier.changes() == 0 && !questions.has_schemas().await? {
        questions.check_types(&mut applier.db, &tables, &by).await?;
    }
    applier.apply(batch).await
}

async fn exchange(
    region: &Region,
    applier: &mut Applier<'_>,
    stream: &mut Stream,
    inbox: &mut Inbox,
    questions: &Questions,
) -> Result<!, Error> {
    let failed = Error::peer(&questions.address);
    let (mut feedback, begun) = (Feedback::default(), Instant::now());
    let (mut heard, mut next_batch) = (begun, begun);
    let mut closed = std::pin::pin!(questions.closed());
    let mut ticks = interval(FEEDBACK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = ticks.tick() => {
                questions.note_heard(stream.heard());
                if heard.max(stream.heard()).elapsed() > SILENCE_MAX {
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
            closed = &mut closed => return Err(closed),
            event = stream.receive(), if !inbox.is_full() => {
                inbox.add(event.map_err(&failed)?, &region.home.spool_dir)?;
            }
            () = sleep_until(next_batch), if !inbox.whole.is_empty() => {
                next_batch = Instant::now() + BATCH_EVERY;
                let (mut batch, described) = (inbox.lend(), std::mem::take(&mut inbox.described));
                let sizes: Vec<_> = batch.iter().map(|one| one.spool.bytes()).collect();
                let applying = apply(applier, &mut batch, described, questions);
                let reader = (&mut *stream, &mut *inbox, region.home.spool_dir.as_path());
                let (done, read) = read_during(reader, feedback.confirmed, applying, questions).await;
                inbox.take_back(batch, &sizes[..done?]);
                read?;
            }
        }
        heard = Instant::now();
        if inbox.is_full() {
            next_batch = begun;
        }
    }
}

/// Reads ahead while the applier works, so that the peer decodes meanwhile. It also repeats the last
/// feedback: otherwise the peer would end the stream after its `wal_sender_timeout`, and decode a large
/// transaction again. Returns the results of the work and of the reading.
async fn read_during<T>(
    (stream, inbox, dir): (&mut Stream, &mut Inbox, &Path),
    confirmed: Lsn,
    work: impl Future<Output = Result<T, Error>>,
    questions: &Questions,
) -> (Result<T, Error>, Result<(), Error>) {
    let (mut work, failed) = (Box::pin(work), &Error::peer(&questions.address));
    let mut ticks = interval_at(Instant::now() + FEEDBACK_EVERY, FEEDBACK_EVERY);
    // The work needs no stream, so it may finish first.
    let mut read = Ok(());
    loop {
        tokio::select! {
            biased;
            done = &mut work => return (done, read),
            _ = ticks.tick() => {
                questions.note_heard(stream.heard());
                drop(stream.confirm(confirmed).await);
            }
            result = inbox.fill(stream, dir, failed), if read.is_ok() && !inbox.is_full() => read = result,
        }
    }
}

/// Collects messages into transactions.
#[derive(Default)]
struct Inbox {
    whole: Vec<Transaction>,
    /// The bytes in memory of these transactions, and of those that the applier has.
    bytes: usize,
    /// The number of transactions that the applier has.
    lent: usize,
    /// The messages of the next transaction.
    next: Spool,
    /// Whether a transaction has begun, and if so whether the peer has applied it for another region.
    is_foreign: Option<bool>,
    /// The position before which all transactions have arrived.
    end: Lsn,
    /// The transaction that has begun, and has not ended.
    begin: Option<Begin>,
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
            Message::Begin(begin) => (self.is_foreign, self.begin) = (Some(false), Some(begin)),
            Message::Origin => self.is_foreign = Some(true),
            Message::Commit(commit) => {
                (self.end, self.begin) = (commit.end, None);
                if self.is_foreign.take() == Some(false) {
                    self.bytes += self.next.bytes();
                    self.whole.push(Transaction { spool: std::mem::take(&mut self.next), commit });
                }
            }
            // The peer describes a table only once, so the next transaction needs this.
            Message::Relation(table) => {
                if table.schema != "quorate" {
                    self.described.tables.push(format!("{}.{}", table.schema, table.name));
                    self.described.by.extend(self.begin.map(|begin| begin.id.to_string()));
                }
                self.next.push(&data, dir)?;
            }
            _ if self.is_foreign == Some(false) => self.next.push(&data, dir)?,
            _ => {}
        }
        Ok(())
    }

    /// Reads until the inbox is full. A cancelled call loses nothing.
    async fn fill(
        &mut self,
        stream: &mut Stream,
        dir: &Path,
        failed: &impl Fn(quorate_logical::Error) -> Error,
    ) -> Result<(), Error> {
        while !self.is_full() {
            self.add(stream.receive().await.map_err(failed)?, dir)?;
        }
        Ok(())
    }

    /// Whether a new stream would have to send much again. That excludes an inbox whose batch has
    /// failed, because the transactions after that batch must not be applied.
    fn is_worth_keeping(&self) -> bool {
        let mut spools = self.whole.iter().map(|one| &one.spool).chain([&self.next]);
        self.lent == 0
            && (self.is_foreign == Some(true) || spools.any(|spool| spool.in_memory().is_none()))
    }

    /// Whether it has one batch, and while the applier works a second one.
    fn is_full(&self) -> bool {
        let batches = if self.lent > 0 { 2 } else { 1 };
        self.whole.len() + self.lent >= batches * BATCH_TRANSACTIONS
            || self.bytes >= batches * PIECE_BYTES
    }

    /// Hands the first batch to the applier.
    fn lend(&mut self) -> Vec<Transaction> {
        self.lent = self.whole.len().min(BATCH_TRANSACTIONS);
        self.whole.drain(..self.lent).collect()
    }

    /// Takes back the transactions of a batch that follow the done ones, which had these sizes.
    fn take_back(&mut self, mut batch: Vec<Transaction>, done: &[usize]) {
        self.bytes -= done.iter().sum::<usize>();
        self.whole.splice(..0, batch.drain(done.len()..));
        self.lent = 0;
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
