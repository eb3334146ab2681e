//! Checks answers of this host's server before they leave (R12). Answers of other nodes' servers
//! are checked there.

use std::sync::Arc;

use quorate_core::Term;
use quorate_replication::Ceiling;
use quorate_replication::gate::{Clock, Gate, Verdict};

use crate::pool::server::Part;
use crate::world::{Alive, Local, Token};

/// The check for one connection to the server, valid for the term in which the connection was
/// opened.
#[derive(Clone)]
pub(crate) struct Fence {
    pub(crate) gate: Arc<Gate>,
    pub(crate) term: Term,
    clock: Clock,
    /// Whether the postmaster lives. Set only for a writer.
    alive: Option<Alive>,
    ceiling: Arc<Ceiling>,
}

impl Fence {
    /// For the server as the writer, or as a replica. `None` while it serves no clients in this
    /// role.
    pub(crate) fn before(local: &Local, replica: bool) -> Option<Self> {
        let gate = Arc::clone(if replica { &local.reads } else { &local.gate });
        let term = gate.term()?;
        // Only a writer has commits that wait for copies.
        let alive = local.alive.clone().filter(|_| !replica);
        #[cfg(feature = "sabotage")]
        let alive = alive.filter(|_| !crate::sabotage::is("lifeline"));
        Some(Self { gate, term, clock: local.clock, alive, ceiling: Arc::clone(&local.ceiling) })
    }

    /// For the server in the role that a gateway expects. The term must match, too: a transaction's
    /// outcome is looked up by the term of its connection.
    pub(crate) fn as_meant(local: &Local, part: Part) -> Option<Self> {
        let meant = |fence: &Self| part == Part::Replica || part == Part::Writer(fence.term);
        Self::before(local, part == Part::Replica).filter(meant)
    }

    /// Whether the bytes that PostgreSQL just produced may leave.
    pub(crate) fn check(&self) -> Verdict {
        match self.gate.check(self.term, (self.clock)()) {
            Verdict::Pass if !self.postmaster_lives() => Verdict::Cut,
            verdict => verdict,
        }
    }

    /// A standby has shown no WAL beyond this position so far.
    pub(crate) fn ceiling(&self) -> Option<Token> {
        self.ceiling.get().map(|(term, lsn)| Token { term, lsn })
    }

    /// Waits until the gate no longer holds answers. Returns whether they may leave.
    pub(crate) async fn passed(&self) -> bool {
        self.gate.passed(self.term, self.clock).await && self.postmaster_lives()
    }

    /// After the postmaster has died, backends that still live show commits that lack copies.
    /// Nothing that these backends send may leave.
    fn postmaster_lives(&self) -> bool {
        self.alive.as_ref().is_none_or(|alive| alive())
    }
}
