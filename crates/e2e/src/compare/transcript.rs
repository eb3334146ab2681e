//! The record of a session: each message with its answer.

use std::collections::BTreeMap;
use std::fmt;

use super::sequence::Message;
use super::statements::Effect;
use crate::wire::Answer;

/// A message and its answer, which is empty if the server skips the message after an error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Exchange {
    pub(super) message: Message,
    pub(super) answer: Answer,
    /// Why the answer is incomplete.
    pub(super) broken: Option<Broken>,
    /// The phase when the answer had arrived.
    pub(super) phase: Phase,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Broken {
    Closed,
    TimedOut,
    /// The server sent a message that the protocol does not allow here.
    OutOfOrder,
}

/// A time, relative to the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Before,
    /// No standby receives WAL.
    Stalled,
    After,
}

/// A statement that a message runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Execution {
    pub(super) sql: String,
    pub(super) effect: Effect,
    pub(super) id: u32,
}

/// The statements that each message asks the server to run. Follows the names of prepared
/// statements and portals.
pub(super) fn executions(exchanges: &[Exchange]) -> Vec<Vec<Execution>> {
    let execution = |sql: &str, effect, id: Option<u32>| Execution {
        sql: sql.to_owned(),
        effect,
        id: id.unwrap_or_default(),
    };
    let mut prepared = BTreeMap::new();
    let mut portals = BTreeMap::new();
    let mut all = Vec::new();
    for exchange in exchanges {
        let mut runs = Vec::new();
        match &exchange.message {
            Message::Query(statements) => {
                runs.extend(statements.iter().map(|it| execution(&it.sql, it.effect, it.id)));
            }
            Message::CopyIn(id) => runs.push(execution("COPY", Effect::Write, Some(*id))),
            Message::Parse { name, statement } => drop(prepared.insert(name, statement)),
            Message::Bind { portal, name, id } => {
                let bound =
                    prepared.get(name).map(|it| execution(&it.sql, it.effect, id.or(it.id)));
                portals.insert(portal, bound);
            }
            Message::Execute { portal, .. } => {
                if let Some(Some(bound)) = portals.get_mut(portal) {
                    runs.push(bound.clone());
                    // A further Execute only fetches rows.
                    bound.effect = Effect::Nothing;
                }
            }
            _ => {}
        }
        runs.retain(|run| !run.sql.is_empty());
        all.push(runs);
    }
    all
}

/// Shows the answer.
impl fmt::Display for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.answer)?;
        match self.broken {
            Some(Broken::Closed) => write!(f, " [connection closed]"),
            Some(Broken::TimedOut) => write!(f, " [no answer]"),
            Some(Broken::OutOfOrder) => write!(f, " [out of order]"),
            None if self.answer.0.is_empty() => write!(f, "-"),
            None if self.phase == Phase::Stalled => write!(f, " [standbys stalled]"),
            None => Ok(()),
        }
    }
}
