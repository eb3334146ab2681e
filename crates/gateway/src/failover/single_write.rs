//! Decides whether a write outside of a block has committed, after the loss of its server. Pure.
//!
//! In the extended protocol PostgreSQL commits only at the Sync, so the gateway gets the answer and the
//! transaction's ID ahead of that:
//!
//! ```text
//!   the client's messages, the query for the ID, Flush, Sync
//! ```
//!
//! And in either protocol, a commit lies beyond all WAL that existed when its write was sent.

use quorate_core::Term;

use crate::is_sabotaged;
use crate::world::{Token, View};

/// What the gateway notes when it sends such a write.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SentWrite {
    /// The writer's WAL had reached this position before.
    pub(crate) after: Option<Token>,
    pub(crate) asks_for_id: bool,
}

/// What has come of the query for the ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Id {
    NotAsked,
    Missing,
    /// The statement has changed no row.
    Null,
    Known(u64),
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Evidence {
    pub(crate) id: Id,
    /// The message that commits may have reached the server.
    pub(crate) is_sent: bool,
    /// The process has ended, and the gateway has all that it sent.
    pub(crate) process_ended: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The writer knows the outcome of this transaction.
    LookUp(u64),
    NoEffect,
    /// Only [`is_beyond_fork`] can decide.
    Open,
}

pub(crate) fn judge(evidence: Evidence) -> Verdict {
    match evidence.id {
        Id::Known(id) => Verdict::LookUp(id),
        Id::Null => Verdict::NoEffect,
        // A missing ID alone proves nothing: the WAL may have left the host, and the answer not.
        Id::Missing if evidence.process_ended || is_sabotaged("missing-id") => Verdict::NoEffect,
        Id::Missing | Id::NotAsked if !evidence.is_sent => Verdict::NoEffect,
        Id::Missing | Id::NotAsked => Verdict::Open,
    }
}

/// Whether all that the local standby receives from now on was written by the writer of this term.
/// Before it has passed the fork, it may get the rest of a former writer's WAL.
pub(crate) fn streams_term(view: &View, term: Term) -> bool {
    let Some(fork) = view.fork.filter(|fork| fork.term == term) else { return false };
    view.replicas.iter().any(|it| it.here && it.term == term && it.replayed > fork.from.lsn)
}

/// Whether the serving writer has nothing that was written after this position.
pub(crate) fn is_beyond_fork(view: &View, position: Token) -> bool {
    let Some((fork, writer)) = view.fork.zip(view.writer) else { return false };
    // The positions of two major versions cannot be compared.
    view.wal_began.is_none_or(|began| began.term <= position.term)
        && fork.term == writer.term
        && fork.term > position.term
        && fork.from.term == position.term
        && fork.from.lsn <= position.lsn
}

#[cfg(test)]
mod tests {
    use quorate_core::{Lsn, NodeId};

    use super::*;
    use crate::world::{Fork, Writer};

    #[test]
    fn a_missing_id_counts_only_after_the_end_of_its_process() {
        let verdict = |id, process_ended| judge(Evidence { id, is_sent: true, process_ended });
        assert_eq!(verdict(Id::Missing, false), Verdict::Open);
        assert_eq!(verdict(Id::Missing, true), Verdict::NoEffect);
        assert_eq!(verdict(Id::NotAsked, true), Verdict::Open);
        assert_eq!(verdict(Id::Known(7), true), Verdict::LookUp(7));
    }

    #[test]
    fn only_the_serving_writers_fork_from_the_same_wal_is_a_proof() {
        let at = |term, lsn| Token { term: Term(term), lsn: Lsn(lsn) };
        let view = View {
            writer: Some(Writer { node: NodeId::new("n2").unwrap(), term: Term(3), here: true }),
            fork: Some(Fork { term: Term(3), from: at(2, 100), next_xid: 9 }),
            ..View::default()
        };
        let proofs =
            [at(2, 100), at(2, 99), at(1, 200), at(3, 200)].map(|it| is_beyond_fork(&view, it));
        assert_eq!(proofs, [true, false, false, false]);
        assert!(!is_beyond_fork(&View { writer: None, ..view.clone() }, at(2, 100)));
        assert!(!is_beyond_fork(&View { wal_began: Some(at(3, 1)), ..view }, at(2, 100)));
    }
}
