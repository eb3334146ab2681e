//! Whether this node is copying the database from another cluster. The other nodes of its cluster
//! wait for that copy, so that the database crosses the line between the clusters once.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quorate_core::Moment;
use quorate_link::clock;

/// Time after an attempt in which the node starts its server, or tries again.
const AFTERMATH: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, Default)]
enum Attempt {
    #[default]
    None,
    Runs,
    Ended(Moment),
}

/// The last attempt of this process.
#[derive(Debug, Default)]
pub(crate) struct DistantCopy(Mutex<Attempt>);

/// An attempt, which ends when this is dropped.
pub(crate) struct Running<'a>(&'a DistantCopy);

impl DistantCopy {
    pub(crate) fn begin(&self) -> Running<'_> {
        self.set(Attempt::Runs);
        Running(self)
    }

    /// Whether this node will probably have the database soon.
    pub(crate) fn is_recent(&self) -> bool {
        match *self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            Attempt::None => false,
            Attempt::Runs => true,
            Attempt::Ended(at) => clock::now().since(at) < AFTERMATH,
        }
    }

    fn set(&self, attempt: Attempt) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = attempt;
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.set(Attempt::Ended(clock::now()));
    }
}
