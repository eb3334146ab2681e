//! Changes that reach the disk together. No reader sees a change before it is on disk.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use quorate_api::tables::Hints;
use quorate_core::NodeId;
use quorate_core::tables::Range;

use super::digests::Digest;
use super::indexes::Definitions;
use super::store::{CLOCK, Copies, DIGEST, RECORD, Stage, Store, WATERMARK, stored, watermark_key};
use crate::engine::Changes;
use crate::model::{Key, Record, Watermark, decode, encode};

/// Runs when the batch is on disk, and is dropped if the commit fails.
pub(super) type Then = Box<dyn FnOnce() + Send>;

pub(crate) struct Batch<'a> {
    pub(super) store: &'a Store,
    pub(crate) copies: Arc<Copies>,
    pub(super) changes: Changes,
    pub(super) indexes: Arc<Definitions>,
    pub(super) hints: BTreeMap<NodeId, Hints>,
    /// Whether the disk has room for new values.
    pub(super) has_room: bool,
    digests: BTreeMap<(u64, Key), Digest>,
    then: Vec<Then>,
}

/// A key's record as a batch has read it.
pub(super) struct Held {
    pub(super) record: Option<Record>,
    digest: Digest,
}

impl<'a> Batch<'a> {
    pub(super) fn new(store: &'a Store) -> Self {
        Self {
            store,
            copies: store.copies(),
            changes: Changes::new(),
            indexes: store.indexes(),
            hints: BTreeMap::new(),
            has_room: store.engine.has_room(),
            digests: BTreeMap::new(),
            then: Vec::new(),
        }
    }

    pub(super) fn then(&mut self, then: Then) {
        self.then.push(then);
    }

    pub(super) fn value(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.changes.get(key).map_or_else(|| self.store.engine.get(key), |value| Ok(value.clone()))
    }

    pub(super) fn get(&self, since: u64, key: &Key) -> io::Result<Held> {
        let Some(bytes) = self.value(&stored(RECORD, since, &key.0))? else {
            return Ok(Held { record: None, digest: Digest::default() });
        };
        let record = decode(&bytes)?;
        Ok(Held { digest: Digest::of(key, &record, &bytes), record: Some(record) })
    }

    /// Replaces the record that [`Self::get`] returned.
    pub(super) fn put(&mut self, since: u64, key: &Key, held: &Held, record: Option<&Record>) {
        if held.record.as_ref() == record {
            return;
        }
        self.reindex(since, key, held.record.as_ref(), record);
        let bytes = record.map(encode);
        let new = record.zip(bytes.as_ref()).map(|(record, bytes)| Digest::of(key, record, bytes));
        let (store, segment, bucket) = (self.store, key.segment(), key.bucket());
        let sums = self.digests.entry((since, segment.bucket(bucket)));
        let sums = sums.or_insert_with(|| store.digests().bucket(since, segment, bucket));
        *sums = sums.replace(held.digest, new.unwrap_or_default());
        store.clock.observe(record.map_or(0, Record::newest));
        self.changes.insert(stored(RECORD, since, &key.0), bytes);
    }

    /// Removes a record of a former place or of a deleted table.
    pub(crate) fn discard(&mut self, since: u64, key: &Key) -> io::Result<()> {
        let held = self.get(since, key)?;
        self.put(since, key, &held, None);
        Ok(())
    }

    /// Removes the watermarks of former places.
    pub(crate) fn discard_watermarks(&mut self) -> io::Result<()> {
        let mut former = Changes::new();
        self.store.engine.scan(&[WATERMARK], &[WATERMARK + 1], false, &mut |key, _| {
            former.insert(key.to_vec(), None);
            Ok(true)
        })?;
        for (range, copy) in &self.copies.ranges {
            former.remove(&watermark_key(copy.since, *range));
        }
        self.changes.extend(former);
        Ok(())
    }

    /// Raises the range's watermark to `heard`, unless the copy is still [`Stage::Waiting`].
    pub(super) fn raise(&mut self, range: Range, heard: Watermark) {
        let copy = self.copies.ranges.get(&range).filter(|copy| copy.stage > Stage::Waiting);
        if copy.is_some_and(|copy| copy.watermark.join(heard) != copy.watermark) {
            self.open(range, heard);
        }
    }

    /// Stores a range's watermark, so that a waiting copy begins to accept writes.
    pub(crate) fn open(&mut self, range: Range, heard: Watermark) {
        let Some(copy) = Arc::make_mut(&mut self.copies).ranges.get_mut(&range) else { return };
        copy.watermark = copy.watermark.join(heard);
        copy.stage = copy.stage.max(Stage::Joining);
        self.store.clock.observe(heard.time);
        self.changes.insert(watermark_key(copy.since, range), Some(encode(&copy.watermark)));
    }

    pub(super) fn commit(mut self) {
        if !self.changes.is_empty()
            && let Err(error) = self.write()
        {
            return self.store.fail(&error);
        }
        self.then.into_iter().for_each(|then| then());
    }

    fn write(&mut self) -> io::Result<()> {
        let store = self.store;
        let mut changes = std::mem::take(&mut self.changes);
        changes.insert(CLOCK.to_vec(), Some(encode(&store.clock.newest())));
        for ((since, bucket), digest) in &self.digests {
            let value = (digest.bytes > 0).then(|| encode(digest));
            changes.insert(stored(DIGEST, *since, &bucket.0), value);
        }
        if Arc::ptr_eq(&self.copies, &store.copies()) {
            store.engine.commit(&changes)?;
        } else {
            let mut copies = store.copies.write().unwrap_or_else(PoisonError::into_inner);
            store.engine.commit(&changes)?;
            *copies = Arc::clone(&self.copies);
        }
        let mut digests = store.digests();
        self.digests.iter().for_each(|((since, key), digest)| digests.set(*since, key, *digest));
        drop(digests);
        let mut hints = store.hints();
        hints.append(&mut self.hints);
        hints.retain(|_, hints| hints.count > 0);
        store.commits.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}
