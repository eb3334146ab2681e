//! The storage engine: an ordered map on disk.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use fjall::{Database, Keyspace, KeyspaceCreateOptions, KvSeparationOptions, PersistMode};
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::limits;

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

/// Whether threads may block. The simulator runs everything on one thread.
pub(crate) fn has_threads() -> bool {
    Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread
}

/// Runs slow disk I/O without blocking other tasks.
pub(crate) fn blocking<T>(work: impl FnOnce() -> T) -> T {
    if has_threads() { tokio::task::block_in_place(work) } else { work() }
}

/// A log-structured merge tree in a directory.
pub(crate) struct Fjall {
    database: Database,
    keys: Keyspace,
    dir: PathBuf,
}

impl Fjall {
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        let builder = Database::builder(dir).cache_size(limits::CACHE_BYTES);
        let builder = builder.worker_threads(limits::ENGINE_THREADS);
        let database =
            builder.max_journaling_size(limits::JOURNAL_BYTES_MAX).open().map_err(failed)?;
        let options = || {
            // Large values go into files of their own, which compactions need not rewrite.
            let options = KeyspaceCreateOptions::default();
            let options = options.with_kv_separation(Some(KvSeparationOptions::default()));
            options.max_memtable_size(limits::WRITE_BUFFER_BYTES)
        };
        let keys = database.keyspace("tables", options).map_err(failed)?;
        Ok(Self { database, keys, dir: dir.to_owned() })
    }
}

impl Engine for Fjall {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        Ok(self.keys.get(key).map_err(failed)?.map(Bytes::from_owner))
    }

    fn scan(&self, from: &[u8], to: &[u8], reverse: bool, visit: Visit<'_>) -> io::Result<()> {
        if from >= to {
            return Ok(());
        }
        let mut entries = self.keys.range(from..to);
        while let Some(entry) = if reverse { entries.next_back() } else { entries.next() } {
            let (key, value) = entry.into_inner().map_err(failed)?;
            if !visit(&key, &value)? {
                break;
            }
        }
        Ok(())
    }

    fn commit(&self, changes: &Changes) -> io::Result<()> {
        let mut batch = self.database.batch().durability(Some(PersistMode::SyncData));
        for (key, value) in changes {
            match value {
                Some(value) => batch.insert(&self.keys, &key[..], &value[..]),
                None => batch.remove(&self.keys, &key[..]),
            }
        }
        batch.commit().map_err(failed)
    }

    fn has_room(&self) -> bool {
        rustix::fs::statvfs(&self.dir).map_or(true, |disk| {
            let (free, size) = (disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize);
            free >= limits::DISK_FREE_MIN.min(size / 10)
        })
    }
}

fn failed(error: fjall::Error) -> io::Error {
    match error {
        fjall::Error::Io(error) => error,
        fjall::Error::Poisoned => io::Error::other("an earlier write to the disk failed"),
        other => io::Error::other(other),
    }
}
