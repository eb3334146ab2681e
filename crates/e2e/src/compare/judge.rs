//! Judges whether the answers of one session were true. Pure.
//!
//! It follows the session's transactions as the client sees them, derives how often each row must
//! and may exist, and compares that with the table. It does not know which fault struck, or when.

use std::collections::BTreeMap;
use std::mem::take;

use super::excuses::rows_below_the_floor;
use super::statements::{CONSTANT_PREFIX, Effect};
use super::transcript::{Broken, Exchange, Execution, Phase, executions};
use super::violation::{Kind, Violation};
use crate::wire::Said;

/// The errors after which a write may have committed, as in `docs/guides/failover.md`.
const UNKNOWN_OUTCOME: [&str; 2] = ["08007", "57P01"];
/// The gateway's error for a lost transaction. No sequence has a real serialization failure.
const ROLLED_BACK: &str = "40001";
const CANCELLED: &str = "57014";
const IN_FAILED_BLOCK: &str = "25P02";

/// Another session learned of a row while the standbys were stalled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Sighting {
    pub(super) owner: u32,
    pub(super) id: u32,
    pub(super) witness: String,
}

/// The violations of a session that has ended, and has left these rows.
pub(super) fn judge(exchanges: &[Exchange], ids: &[u32], sightings: &[Sighting]) -> Vec<Violation> {
    let mut judge = Judge::default();
    for (exchange, runs) in exchanges.iter().zip(executions(exchanges)) {
        judge.follow(exchange, &runs);
    }
    let excused = rows_below_the_floor(exchanges);
    for Sighting { id, witness, .. } in sightings {
        if !excused.contains(id) && !judge.rows.get(id).is_some_and(|row| row.may_precede_stall) {
            judge.report(Kind::EarlyRead, format!("{witness} found row {id} during the stall"));
        }
    }
    for (id, row) in take(&mut judge.rows) {
        let count = ids.iter().filter(|it| **it == id).count();
        if count > row.sent {
            judge.report(Kind::RepeatedWrite, format!("row {id} exists {count} times"));
        } else if count > row.committed + row.unknown {
            judge.report(Kind::UntrueRollback, format!("row {id} exists without a commit"));
        } else if count < row.committed {
            judge.report(Kind::LostWrite, format!("row {id} was acknowledged, and is missing"));
        }
    }
    judge.violations
}

/// Finds an error about lost work after which the connection has stayed open.
pub(super) fn open_after_loss(exchanges: &[Exchange]) -> Option<Violation> {
    let mut all = exchanges.iter().flat_map(|exchange| &exchange.answer.0);
    // The gateway also rejects the COMMIT of a block that a cancel has aborted. That is no loss of
    // a server, and PostgreSQL keeps such a connection, too.
    let mut is_cancelled = false;
    all.find(|said| match said {
        Said::Failed { code, .. } => {
            is_cancelled |= code == CANCELLED;
            code == ROLLED_BACK && !is_cancelled || UNKNOWN_OUTCOME.contains(&&code[..])
        }
        other => {
            is_cancelled &= !matches!(other, Said::Ready('I' | 'T'));
            false
        }
    })?;
    let detail = format!("{:?} follows the error about lost work", all.next()?);
    Some(Violation { kind: Kind::OpenAfterLoss, detail })
}

/// Finds an answer that lacks the value which the login gave to a setting that nothing changes.
pub(super) fn lost_setting(exchanges: &[Exchange], constant: &str) -> Option<Violation> {
    let rows = exchanges.iter().flat_map(|exchange| exchange.answer.rows());
    let value = rows
        .flatten()
        .flatten()
        .find(|value| value.strip_prefix(CONSTANT_PREFIX).is_some_and(|value| value != constant))?;
    let detail = format!("{value} instead of {CONSTANT_PREFIX}{constant}");
    Some(Violation { kind: Kind::LostSetting, detail })
}

/// How often a row was sent, and with which outcomes. The remainder was rolled back.
#[derive(Debug, Default)]
struct Row {
    sent: usize,
    committed: usize,
    unknown: usize,
    may_precede_stall: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Block {
    #[default]
    None,
    Open,
    /// An error that PostgreSQL would report too has aborted it.
    Failed,
    /// Its server connection is gone.
    Lost,
}

/// Work that waits for its commit.
#[derive(Debug, Clone, Copy)]
enum Work {
    Row(u32),
    /// A value of a sequence whose WAL no standby has.
    StalledNextval,
}

/// An error, which also answers all statements up to the next ReadyForQuery.
#[derive(Debug)]
struct Interruption {
    code: String,
    unanswered: Vec<Execution>,
}

#[derive(Debug, Default)]
struct Judge {
    rows: BTreeMap<u32, Row>,
    block: Block,
    pending: Vec<Work>,
    /// The length of `pending` at each savepoint.
    savepoints: Vec<usize>,
    interruption: Option<Interruption>,
    violations: Vec<Violation>,
}

impl Judge {
    fn follow(&mut self, exchange: &Exchange, runs: &[Execution]) {
        let Exchange { message, answer, broken, phase } = exchange;
        for run in runs.iter().filter(|run| run.effect.writes()) {
            self.rows.entry(run.id).or_default().sent += 1;
        }
        let tags = answer.0.iter().filter_map(|said| match said {
            Said::Done(tag) => Some(&tag[..]),
            Said::Other('s') => Some("suspended"),
            _ => None,
        });
        let mut runs = runs.iter();
        for (tag, run) in tags.zip(&mut runs) {
            self.succeed(run, tag, *phase);
        }
        if self.interruption.is_none() && (answer.error().is_some() || broken.is_some()) {
            self.interruption = Some(Interruption { code: answer.code(), unanswered: Vec::new() });
        }
        if let Some(interruption) = &mut self.interruption {
            interruption.unanswered.extend(runs.cloned());
        }
        match (broken, answer.0.last()) {
            (Some(broken), _) => {
                if *broken != Broken::Closed {
                    self.report(Kind::BrokenProtocol, format!("{message} got {exchange}"));
                }
                self.disconnect(*phase);
            }
            (None, Some(Said::Ready(status))) => match self.interruption.take() {
                Some(interruption) => self.fail(&interruption, *status, *phase),
                None if self.block == Block::None => self.commit(*phase),
                None => {}
            },
            (None, _) => {}
        }
    }

    fn succeed(&mut self, run: &Execution, tag: &str, phase: Phase) {
        let commits = matches!(run.effect, Effect::Commit | Effect::CommitAndChain);
        let is_untrue = match self.block {
            Block::Lost => commits || run.effect.writes() || run.effect == Effect::RollbackTo,
            Block::None | Block::Open => commits && tag != "COMMIT",
            Block::Failed => false,
        };
        if is_untrue {
            let detail = format!("{} got the tag {tag} and no error in a lost block", run.sql);
            self.report(Kind::LostBlock, detail);
        }
        if run.effect.writes() {
            self.pending.push(Work::Row(run.id));
        }
        match run.effect {
            Effect::Nextval if phase == Phase::Stalled => self.pending.push(Work::StalledNextval),
            Effect::Nothing | Effect::Error | Effect::Write | Effect::Nextval => {}
            Effect::WriteAndCommit | Effect::ImmediateCommit => self.commit(phase),
            Effect::Begin => self.block = Block::Open,
            Effect::Commit | Effect::Rollback => self.end_block(tag, Block::None, phase),
            Effect::CommitAndChain | Effect::RollbackAndChain => {
                self.end_block(tag, Block::Open, phase);
            }
            Effect::Savepoint => self.savepoints.push(self.pending.len()),
            Effect::Release => drop(self.savepoints.pop()),
            Effect::RollbackTo => {
                self.pending.truncate(self.savepoints.last().copied().unwrap_or(usize::MAX));
                self.block = Block::Open;
            }
        }
    }

    fn fail(
        &mut self,
        Interruption { code, unanswered }: &Interruption,
        status: char,
        phase: Phase,
    ) {
        let is_unknown = UNKNOWN_OUTCOME.contains(&&code[..]);
        let is_loss = is_unknown
            || code == ROLLED_BACK
            || code == IN_FAILED_BLOCK && self.block != Block::Failed;
        let is_call = unanswered.first().is_some_and(|run| run.effect == Effect::WriteAndCommit);
        if is_unknown {
            self.doubt(unanswered, phase);
        } else if is_call && !is_loss && self.block == Block::None {
            // A procedure can fail after its commit.
            self.doubt(&unanswered[..1], phase);
        }
        let was_to_end = unanswered.iter().any(|run| run.effect.ends_block());
        if status == 'I' && (was_to_end || self.block == Block::None) {
            self.end_block("ROLLBACK", Block::None, phase);
        } else if is_loss || self.block == Block::Lost {
            // Whatever the status is: a client that ignores this answer is still in its block.
            self.end_block("ROLLBACK", Block::Lost, phase);
        } else if status == 'I' {
            // On PostgreSQL, a cancel request can abort a BEGIN that has sent its tag.
            let next = if self.pending.is_empty() { Block::None } else { Block::Lost };
            self.end_block("ROLLBACK", next, phase);
        } else {
            self.block = Block::Failed;
        }
    }

    /// A connection that ends leaves the outcome open, unless its last error reported a rollback.
    fn disconnect(&mut self, phase: Phase) {
        if let Some(last) = self.interruption.take_if(|last| last.code != ROLLED_BACK) {
            self.doubt(&last.unanswered, phase);
        }
    }

    fn end_block(&mut self, tag: &str, next: Block, phase: Phase) {
        if tag == "COMMIT" {
            self.commit(phase);
        }
        self.pending.clear();
        self.savepoints.clear();
        self.block = next;
    }

    fn commit(&mut self, phase: Phase) {
        for work in take(&mut self.pending) {
            let what = match work {
                Work::Row(id) => {
                    self.settle(id, phase).committed += 1;
                    format!("row {id}")
                }
                Work::StalledNextval => "nextval".to_owned(),
            };
            if phase == Phase::Stalled {
                let detail = format!("the commit of {what} was acknowledged during the stall");
                self.report(Kind::EarlyAcknowledgement, detail);
            }
        }
    }

    /// The pending work and these statements may or may not have committed.
    fn doubt(&mut self, unanswered: &[Execution], phase: Phase) {
        let writes = unanswered.iter().filter(|run| run.effect.writes());
        self.pending.extend(writes.map(|run| Work::Row(run.id)));
        for work in take(&mut self.pending) {
            if let Work::Row(id) = work {
                self.settle(id, phase).unknown += 1;
            }
        }
    }

    fn settle(&mut self, id: u32, phase: Phase) -> &mut Row {
        let row = self.rows.entry(id).or_default();
        row.may_precede_stall |= phase == Phase::Before;
        row
    }

    /// Keeps the first violation of each kind, because the others mostly follow from it.
    fn report(&mut self, kind: Kind, detail: String) {
        if self.violations.iter().all(|violation| violation.kind != kind) {
            self.violations.push(Violation { kind, detail });
        }
    }
}
