//! Shows all tasks that planned work waits for transactions.

use quorate_core::drain::DrainStatus;
use tokio::sync::watch;

/// This node's part in planned work, as its heartbeats report it.
#[derive(Debug, Default)]
pub struct Draining {
    pub(crate) status: watch::Sender<DrainStatus>,
    pub(crate) progress: watch::Sender<Option<String>>,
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

    /// What the node waits for.
    pub fn progress(&self) -> Option<String> {
        self.progress.borrow().clone()
    }
}
