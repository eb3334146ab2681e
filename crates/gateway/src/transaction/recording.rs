//! Records a transaction on a replica, so that it can be repeated on the writer.

use quorate_wire::sql::{Access, Discard, Script, Verb};

use crate::limits;
use crate::transaction::statements::takes_snapshot;

/// How a transaction block on a replica can be repeated elsewhere.
#[derive(Debug, Clone, Default)]
pub(crate) enum Recording {
    /// Nothing was sent yet.
    #[default]
    Empty,
    /// By these statements; `read` if the block has also run queries.
    Statements { again: Vec<Box<[u8]>>, read: bool },
    /// It cannot be repeated.
    Unrepeatable,
}

impl Recording {
    /// Whether the transaction can continue elsewhere with its next statement. After a query, PostgreSQL
    /// rejects other transaction modes, so the replica may report that.
    pub(crate) fn moves_with(&self, sets_modes: bool) -> bool {
        matches!(self, Recording::Statements { read, .. } if !(*read && sets_modes))
    }

    /// Records a text that is sent.
    pub(crate) fn add(&mut self, script: &Script, sql: &[u8]) {
        let verb = script.first;
        let recording = std::mem::take(self);
        *self = match recording {
            Recording::Empty if matches!(verb, Verb::Begin(_)) && script.statements == 1 => {
                Recording::Statements { again: vec![sql.into()], read: false }
            }
            Recording::Statements { again, read } if is_read(script) => {
                let queries = script.statements != 1 || takes_snapshot(verb);
                Recording::Statements { again, read: read || queries }
            }
            Recording::Statements { mut again, read }
                if script.statements == 1
                    && is_repeatable(verb)
                    && again.len() < limits::RECORDED_MAX =>
            {
                again.push(sql.into());
                Recording::Statements { again, read }
            }
            _ => Recording::Unrepeatable,
        };
    }
}

/// Whether a statement has no effect on later ones.
fn is_read(script: &Script) -> bool {
    if script.statements != 1 {
        return script.access == Access::Read
            && script.leaves.is_none()
            && !script.begins
            && !script.ends;
    }
    let reads = matches!(
        script.first,
        Verb::Select | Verb::Values | Verb::Table | Verb::With | Verb::Explain { .. }
    );
    let harmless = matches!(
        script.first,
        Verb::Show(_) | Verb::Empty | Verb::Deallocate(_) | Verb::Discard(Discard::Plans)
    );
    reads && script.access == Access::Read || harmless
}

/// Whether a statement has the same effect when it is repeated.
pub(super) fn is_repeatable(verb: Verb) -> bool {
    matches!(
        verb,
        Verb::Begin(_)
            | Verb::Savepoint
            | Verb::RollbackTo
            | Verb::Release
            | Verb::Set(_)
            | Verb::Reset(_)
            | Verb::SetTransaction(_)
            | Verb::SetConstraints
    )
}
