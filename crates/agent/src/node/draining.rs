//! Shows all tasks that planned work waits for transactions.

use std::collections::BTreeSet;

use quorate_core::drain::DrainStatus;
use tokio::sync::watch;

/// This node's part in planned work, as its heartbeats report it.
#[derive(Debug, Default)]
pub struct Draining {
    pub(crate) status: watch::Sender<DrainStatus>,
    pub(crate) progress: watch::Sender<Option<String>>,
    pub(crate) nested_sessions: watch::Sender<BTreeSet<u16>>,
}

impl Draining {
    /// The present status.
    pub fn status(&self) -> DrainStatus {
        *self.status.borrow()
    }

    /// Reports changes of the status.
    pub fn changes(&self) -> watch::Receiver<DrainStatus> {
        self.status.subscribe()
    }

    /// The client ports of the sessions that the local server has opened, as far as planned work knows.
    pub fn nested_sessions(&self) -> BTreeSet<u16> {
        self.nested_sessions.borrow().clone()
    }

    /// What the node waits for.
    pub fn progress(&self) -> Option<String> {
        self.progress.borrow().clone()
    }
}
