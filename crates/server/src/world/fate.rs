//! Looks up the outcome of a transaction whose COMMIT had no answer, and why its process has ended.

use quorate_agent::term::visible_commits::replicate_wal;
use quorate_core::authority::Authority;
use quorate_gateway::{Crash, Fate, Fork, Token, Transaction};

use super::Cluster;

impl Cluster {
    pub(super) async fn crash(&self, pid: i32) -> Crash {
        let Some(database) = &self.node.parts.database else { return Crash::OfServer };
        let answers = quorate_postgres::await_exit_report(&database.options.socket(), pid).await;
        match database.server.failed_processes() {
            failed if failed.contains(&pid) => Crash::OfProcess,
            failed if failed.is_empty() && answers => Crash::None,
            _ => Crash::OfServer,
        }
    }

    pub(super) async fn fate_on_writer(&self, transaction: Transaction) -> Option<Fate> {
        let state = self.node.parts.consensus.state();
        let authority = &state.authority;
        // Only the writer of the current term can answer. A node that is no longer or not yet the
        // writer may lack commits that exist elsewhere.
        let serves = || self.node.parts.gate.term() == Some(authority.term);
        if !serves() {
            return None;
        }
        let first = authority.first_reused(transaction.term);
        #[cfg(feature = "sabotage")]
        let first = if quorate_gateway::sabotage::is("xid") { Some(u64::MAX) } else { first };
        match first {
            // The term is too old, or its transaction IDs were never reported.
            None => return Some(Fate::Unknown),
            // No WAL of the transaction survived. If the ID exists now, a later writer has reused
            // it for another transaction.
            Some(first) if transaction.xid >= first => return Some(Fate::Aborted),
            Some(_) => {}
        }
        let database = self.node.parts.database.as_ref()?;
        let status = database.admin.transaction_status(transaction.xid).await.ok()?;
        match status.as_deref() {
            Some("committed") => {
                // With a lowered `synchronous_commit`, the commit may not even be flushed.
                let held = replicate_wal(&self.node).await;
                (held && serves()).then_some(Fate::Committed)
            }
            Some("aborted") => serves().then_some(Fate::Aborted),
            // The server process may be about to end the transaction.
            Some("in progress") => None,
            _ => Some(Fate::Unknown),
        }
    }
}

/// Unlike [`Authority::ends`], this never falls back to the position at the election.
pub(super) fn last_fork(authority: &Authority) -> Option<Fork> {
    authority.reigns.iter().rev().find_map(|reign| {
        let from = Token { term: reign.elected_at.wal_term, lsn: reign.fork? };
        Some(Fork { term: reign.term, from, next_xid: reign.next_xid? })
    })
}
