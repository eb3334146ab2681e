//! The storage engine: an ordered map on disk.

mod counted;
mod diagnostics;
mod directory;
mod lsm;

use std::collections::BTreeMap;
use std::{fmt, io};

use bytes::Bytes;
pub(crate) use counted::TOKENS;
#[cfg(test)]
pub(crate) use counted::{Counted, Receipt};
#[cfg(test)]
pub(crate) use directory::distrust;
pub(crate) use directory::{Directory, damaged_stores, set_aside};
#[cfg(test)]
pub(crate) use lsm::Fjall;
pub(crate) use lsm::has_room;
use tokio::runtime::{Handle, RuntimeFlavor};

/// New values by key. `None` removes a key.
pub(crate) type Changes = BTreeMap<Vec<u8>, Option<Bytes>>;
/// Receives a key and its value. Returns whether the scan continues.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> io::Result<bool>;

/// An ordered map. The simulator keeps one in memory.
pub(crate) trait Engine: Send + Sync + 'static {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>>;
    /// Visits the keys from `from` (inclusive) to `to` (exclusive).
    fn scan(&self, from: &[u8], to: &[u8], reverse: bool, visit: Visit<'_>) -> io::Result<()>;
    /// Applies all changes or none. Readers see the changes only once they are on disk.
    fn commit(&self, changes: &Changes) -> io::Result<()>;
    /// Whether the disk has room for new values.
    fn has_room(&self) -> bool;
}

/// The engine's files are wrong. Unlike a full or failing disk, damage does not go away.
#[derive(Debug)]
struct Damage(String);

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the store is damaged: {}", self.0)
    }
}

impl std::error::Error for Damage {}

pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Damage>())
}

/// Whether threads may block. The simulator runs everything on one thread.
pub(crate) fn has_threads() -> bool {
    Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread
}

/// Runs slow disk I/O without blocking other tasks.
pub(crate) fn blocking<T>(work: impl FnOnce() -> T) -> T {
    if has_threads() { tokio::task::block_in_place(work) } else { work() }
}
