//! Keeps recently written records in memory, which saves most searches in the engine.
//!
//! Invariant: a cached record equals the engine's. Only the writing thread changes the cache, and
//! a record is not cached while a commit changes it. Reads never fill the cache: a slow read could
//! insert a record that a commit has replaced meanwhile.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use super::store::RECORD;
use crate::engine::{Changes, Engine, Visit};
use crate::limits::{RECENT_BYTES, RECENT_RECORD_BYTES_MAX};

/// Memory for an entry besides its key and value: the cache's links, and allocation overhead.
const OVERHEAD_BYTES: u64 = 96;
/// Memory for a typical entry. The cache sizes its history of evicted keys by this estimate.
const TYPICAL_BYTES: u64 = 256;

/// An engine with a cache in front.
pub(super) struct Recent {
    engine: Arc<dyn Engine>,
    records: Cache<Box<[u8]>, Arc<[u8]>, Memory>,
}

#[derive(Clone)]
struct Memory;

impl Weighter<Box<[u8]>, Arc<[u8]>> for Memory {
    fn weight(&self, key: &Box<[u8]>, value: &Arc<[u8]>) -> u64 {
        (key.len() + value.len()) as u64 + OVERHEAD_BYTES
    }
}

impl Recent {
    pub(super) fn new(engine: Arc<dyn Engine>) -> Self {
        let entries = (RECENT_BYTES / TYPICAL_BYTES) as usize;
        Self { engine, records: Cache::with_weighter(entries, RECENT_BYTES, Memory) }
    }
}

impl Engine for Recent {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        match self.records.get(key) {
            Some(value) => Ok(Some(Bytes::from_owner(value))),
            None => self.engine.get(key),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], reverse: bool, visit: Visit<'_>) -> io::Result<()> {
        self.engine.scan(from, to, reverse, visit)
    }

    fn commit(&self, changes: &Changes) -> io::Result<()> {
        let records = || changes.iter().filter(|(key, _)| key.first() == Some(&RECORD));
        // Scans see the changes before the commit returns. No later read may return an older record.
        for (key, _) in records() {
            self.records.remove(&key[..]);
        }
        self.engine.commit(changes)?;
        for (key, value) in records() {
            if let Some(value) = value.as_ref().filter(|v| v.len() <= RECENT_RECORD_BYTES_MAX) {
                self.records.insert(key[..].into(), value[..].into());
            }
        }
        Ok(())
    }

    fn has_room(&self) -> bool {
        self.engine.has_room()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
    use std::sync::{Mutex, Weak};

    use super::*;

    const KEY: &[u8] = &[RECORD, 1];

    /// An engine with one value. Each commit checks a concurrent reader's view.
    #[derive(Default)]
    struct Probe {
        recent: Weak<Recent>,
        value: Mutex<Option<Bytes>>,
        gets: AtomicUsize,
        fails: AtomicBool,
    }

    impl Engine for Probe {
        fn get(&self, _: &[u8]) -> io::Result<Option<Bytes>> {
            self.gets.fetch_add(1, Ordering::Relaxed);
            Ok(self.value.lock().unwrap().clone())
        }

        fn scan(&self, _: &[u8], _: &[u8], _: bool, _: Visit<'_>) -> io::Result<()> {
            unreachable!("the cache does not scan")
        }

        fn commit(&self, changes: &Changes) -> io::Result<()> {
            let read = || self.recent.upgrade().unwrap().get(KEY).unwrap();
            let old = self.value.lock().unwrap().clone();
            assert_eq!(read(), old, "a read before the flush");
            if self.fails.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.value.lock().unwrap().clone_from(&changes[KEY]);
            assert_eq!(read(), changes[KEY], "a read after the flush");
            Ok(())
        }

        fn has_room(&self) -> bool {
            true
        }
    }

    #[test]
    fn reads_match_the_engine_during_and_after_each_commit() {
        let mut probe = Arc::default();
        let recent = Arc::new_cyclic(|recent| {
            probe = Arc::new(Probe { recent: recent.clone(), ..Probe::default() });
            Recent::new(probe.clone())
        });
        let (old, new) = (Some(Bytes::from("old")), Some(Bytes::from("new")));
        let large = Some(Bytes::from(vec![0; RECENT_RECORD_BYTES_MAX + 1]));
        let commit = |value: &Option<Bytes>| recent.commit(&[(KEY.to_vec(), value.clone())].into());
        for (value, engine_reads) in
            [(&old, 0), (&new, 0), (&None, 1), (&old, 0), (&large, 1), (&old, 0)]
        {
            commit(value).unwrap();
            probe.gets.store(0, Ordering::Relaxed);
            assert_eq!(recent.get(KEY).unwrap(), *value);
            assert_eq!(probe.gets.load(Ordering::Relaxed), engine_reads);
        }
        probe.fails.store(true, Ordering::Relaxed);
        commit(&new).unwrap_err();
        assert_eq!(recent.get(KEY).unwrap(), old);
    }
}
