//! The engine of a real node: fjall, a log-structured merge tree in a directory.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock};

use bytes::Bytes;
use fjall::{Database, Keyspace, KeyspaceCreateOptions, KvSeparationOptions, PersistMode};

use super::{Changes, Damage, Engine, Visit, diagnostics};
use crate::limits;

/// The last bytes of each batch in fjall's journal.
const BATCH_END: &[u8] = b"FJL\x03";

pub(crate) struct Fjall {
    /// `None` once closed.
    tree: RwLock<Option<Tree>>,
    dir: PathBuf,
}

struct Tree {
    keys: Keyspace,
    database: Database,
}

impl Fjall {
    /// Opens or creates the tree. fjall silently drops its journal from the first unreadable byte
    /// on, so success does not mean that the tree is whole.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        diagnostics::forward();
        let opened = catch_unwind(|| match Tree::open(dir) {
            Err(fjall::Error::JournalRecovery(_)) => Tree::open_without_last_batch(dir),
            opened => opened,
        });
        let tree = opened.map_err(|_| damage("the engine panicked".to_owned()))?.map_err(failed)?;
        Ok(Self { tree: RwLock::new(Some(tree)), dir: dir.to_owned() })
    }

    /// Waits for running operations, and releases the files. Later operations fail.
    pub(super) fn close(&self) {
        let tree = self.tree.write().unwrap_or_else(PoisonError::into_inner).take();
        drop(tree);
    }

    fn with<T>(&self, work: impl FnOnce(&Tree) -> io::Result<T>) -> io::Result<T> {
        let tree = self.tree.read().unwrap_or_else(PoisonError::into_inner);
        work(tree.as_ref().ok_or_else(|| io::Error::other("the store is closed"))?)
    }
}

impl Tree {
    fn open(dir: &Path) -> fjall::Result<Self> {
        let builder = Database::builder(dir).cache_size(limits::CACHE_BYTES);
        let builder = builder.worker_threads(limits::ENGINE_THREADS);
        let database = builder.max_journaling_size(limits::JOURNAL_BYTES_MAX).open()?;
        let options = || {
            // Large values go into files of their own, which compactions need not rewrite.
            let options = KeyspaceCreateOptions::default();
            let options = options.with_kv_separation(Some(KvSeparationOptions::default()));
            options.max_memtable_size(limits::WRITE_BUFFER_BYTES)
        };
        Ok(Self { keys: database.keyspace("tables", options)?, database })
    }

    /// A power cut can leave the last batch with its end, but without its middle. fjall rejects
    /// such a journal, yet drops a batch that has no end. So this hides the end.
    fn open_without_last_batch(dir: &Path) -> fjall::Result<Self> {
        let number = |path: &Path| path.file_name()?.to_str()?.strip_suffix(".jnl")?.parse().ok();
        let paths = fs::read_dir(dir)?.flatten().map(|entry| entry.path());
        let newest: Option<(u64, _)> = paths.filter_map(|path| Some((number(&path)?, path))).max();
        let (_, path) = newest.ok_or(fjall::Error::Unrecoverable)?;
        let end = fs::read(&path)?.windows(BATCH_END.len()).rposition(|bytes| bytes == BATCH_END);
        let end = end.ok_or(fjall::Error::Unrecoverable)? as u64;
        let journal = OpenOptions::new().write(true).open(path)?;
        journal.write_all_at(&[0], end)?;
        let opened = Self::open(dir);
        if matches!(opened, Err(fjall::Error::JournalRecovery(_))) {
            // The damage is elsewhere. Without this, each attempt would cost another batch.
            journal.write_all_at(BATCH_END, end)?;
        }
        opened
    }
}

impl Engine for Fjall {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.with(|tree| Ok(tree.keys.get(key).map_err(failed)?.map(Bytes::from_owner)))
    }

    fn scan(&self, from: &[u8], to: &[u8], reverse: bool, visit: Visit<'_>) -> io::Result<()> {
        if from >= to {
            return Ok(());
        }
        self.with(|tree| {
            let mut entries = tree.keys.range(from..to);
            while let Some(entry) = if reverse { entries.next_back() } else { entries.next() } {
                let (key, value) = entry.into_inner().map_err(failed)?;
                if !visit(&key, &value)? {
                    break;
                }
            }
            Ok(())
        })
    }

    fn commit(&self, changes: &Changes) -> io::Result<()> {
        self.with(|tree| {
            let mut batch = tree.database.batch().durability(Some(PersistMode::SyncData));
            for (key, value) in changes {
                match value {
                    Some(value) => batch.insert(&tree.keys, &key[..], &value[..]),
                    None => batch.remove(&tree.keys, &key[..]),
                }
            }
            batch.commit().map_err(failed)
        })
    }

    fn has_room(&self) -> bool {
        has_room(&self.dir)
    }
}

/// Whether a directory's disk has room for new values.
pub(crate) fn has_room(dir: &Path) -> bool {
    rustix::fs::statvfs(dir).map_or(true, |disk| {
        let (free, size) = (disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize);
        free >= limits::DISK_FREE_MIN.min(size / 10)
    })
}

/// Separates damage from errors of the host, such as a full disk or missing permissions. Those can
/// hit all nodes at once, and must never make a node give up its store.
fn failed(error: fjall::Error) -> io::Error {
    use io::ErrorKind::{AlreadyExists, InvalidData, NotFound, UnexpectedEof};
    match error {
        fjall::Error::Io(error) | fjall::Error::Storage(fjall::LsmError::Io(error)) => {
            match error.kind() {
                AlreadyExists | InvalidData | NotFound | UnexpectedEof => damage(error.to_string()),
                _ => error,
            }
        }
        fjall::Error::Poisoned => {
            io::Error::other("an earlier write to the disk failed, and the log file has the cause")
        }
        fjall::Error::Locked => io::Error::other("another process has the store open"),
        fjall::Error::Storage(error) => damage(format!("{error:?}")),
        other => damage(format!("{other:?}")),
    }
}

fn damage(cause: String) -> io::Error {
    io::Error::other(Damage(cause))
}
