//! Lets the archivers of two archives read and compress each piece of WAL once.
//!
//! Both end their pieces at the same positions, and the first to need an object leaves it in memory for the
//! other. Neither ever waits for the other's store: one that falls far behind compresses for itself.

use std::collections::VecDeque;
use std::io::Write;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_core::Lsn;
use quorate_core::backup::Object;

use crate::Error;
use crate::codec::encoder;
use crate::limits::{SHARED_OBJECTS_MAX, SHARED_WAL_BYTES};
use crate::pg_wal::SegmentFile;

/// An object's compressed bytes. Whoever compresses it holds the lock.
type Slot = Arc<Mutex<Option<Arc<Vec<u8>>>>>;

/// What the archivers of one writer share in one term.
#[derive(Debug, Default)]
pub struct SharedWal {
    /// The end of the last piece, and when it was chosen.
    cut: Mutex<Option<(Lsn, Instant)>>,
    /// Oldest first, each with its bytes of WAL.
    objects: Mutex<VecDeque<(Object, u64, Slot)>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SharedWal {
    /// Where an archiver that has got to `stored` ends its next piece, and the time until the one after it.
    /// `released` is the end of the WAL that it may store.
    pub fn cut(&self, stored: Lsn, released: Lsn, every: Duration) -> (Lsn, Duration) {
        let mut cut = lock(&self.cut);
        cut.take_if(|(end, at)| *end <= stored || at.elapsed() >= every);
        let (end, at) = *cut.get_or_insert_with(|| (released, Instant::now()));
        (end, every.saturating_sub(at.elapsed()))
    }

    /// Whether an object of so many bytes fits into memory beside another.
    pub(crate) fn takes(bytes: u64) -> bool {
        bytes <= SHARED_WAL_BYTES / 2
    }

    /// The object of these bytes of a file; `None` when PostgreSQL has reused the file meanwhile.
    pub(crate) fn compressed(
        &self,
        object: &Object,
        file: &SegmentFile,
        (from, to): (u64, u64),
    ) -> Result<Option<Arc<Vec<u8>>>, Error> {
        let slot = self.slot(object, to - from);
        let mut slot = lock(&slot);
        if slot.is_none() {
            let failed = || Error::io("compress", Path::new("WAL"));
            let mut encoder = encoder(Vec::new()).map_err(failed())?;
            if file.read((from, to), |bytes| encoder.write_all(bytes).map_err(failed()))? {
                *slot = Some(Arc::new(encoder.finish().map_err(failed())?));
            }
        }
        Ok(slot.clone())
    }

    /// The second archiver to ask takes the slot away.
    fn slot(&self, object: &Object, bytes: u64) -> Slot {
        let mut objects = lock(&self.objects);
        let known = objects.iter().position(|(known, ..)| known == object);
        if let Some((.., slot)) = known.and_then(|at| objects.remove(at)) {
            return slot;
        }
        let slot = Slot::default();
        objects.push_back((object.clone(), bytes, Arc::clone(&slot)));
        while objects.len() > SHARED_OBJECTS_MAX
            || objects.iter().map(|(_, bytes, _)| bytes).sum::<u64>() > SHARED_WAL_BYTES
        {
            objects.pop_front();
        }
        slot
    }
}
