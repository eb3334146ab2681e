//! The contents of a node's store, and the parts of it that stay in memory.
//!
//! | key | value |
//! |---|---|
//! | `clock` | the newest version's time |
//! | `d`, since, bucket | its digest |
//! | `h`, node, 0, key | a hint |
//! | `i`, since, key | a record |
//! | `n`, number | marks the newest commit |
//! | `token` | the disk's tokens |
//! | `w`, since, range | the range's watermark |
//! | `x`, table, index | the progress of the index's backfill |
//! | `x`, table, index, entry, since | the size class of the entry's record |
//!
//! `since` is the layout number at which a place began. So a new place starts empty at once, and
//! the sweeper removes former places later.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use quorate_api::tables::Hints;
use quorate_core::tables::Range;
use quorate_core::{NodeId, State};

use super::clock::Clock;
use super::digests::Digests;
use super::hints;
use super::indexes::{Definitions, definitions};
use super::recent::Recent;
use crate::cluster::Cluster;
use crate::engine::{Engine, is_damage};
use crate::flaw::{self, Flaw};
use crate::message::Reply;
use crate::model::{Key, Watermark, decode};

pub(super) const CLOCK: &[u8] = b"clock";
pub(super) const DIGEST: u8 = b'd';
pub(super) const RECORD: u8 = b'i';
pub(super) const WATERMARK: u8 = b'w';
/// Bytes before a [`Key`] in the engine's key.
const PREFIX: usize = 9;

pub(super) fn stored(kind: u8, since: u64, key: &[u8]) -> Vec<u8> {
    [&[kind], &since.to_be_bytes()[..], key].concat()
}

pub(super) fn watermark_key(since: u64, range: Range) -> Vec<u8> {
    stored(WATERMARK, since, &[range.n, range.partition])
}

/// A copy's progress in joining its range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// The copy lacks the range's watermark, and so rejects all requests.
    Waiting,
    /// The copy accepts writes, but lacks older items, and so serves no reads.
    Joining,
    Complete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LocalCopy {
    pub(crate) since: u64,
    pub(crate) watermark: Watermark,
    pub(crate) stage: Stage,
}

/// This node's copies under one layout number.
#[derive(Debug, Clone, Default)]
pub(crate) struct Copies {
    pub(crate) layout: u64,
    pub(crate) ranges: BTreeMap<Range, LocalCopy>,
}

impl Copies {
    /// The copy that may answer a request, or the rejection.
    pub(crate) fn admit(
        &self,
        layout: u64,
        range: Range,
        least: Stage,
    ) -> Result<LocalCopy, Reply> {
        if layout < self.layout && !flaw::has(Flaw::TakeOldLayouts) {
            return Err(Reply::Outdated(self.layout));
        }
        let copy = self.ranges.get(&range).filter(|c| c.stage >= least && layout <= self.layout);
        copy.copied().ok_or(Reply::NotReady)
    }

    pub(super) fn has_heard(&self, range: Range, watermark: Watermark) -> bool {
        self.ranges.get(&range).is_none_or(|copy| copy.watermark.round >= watermark.round)
    }
}

pub(crate) struct Store {
    pub(crate) me: NodeId,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) clock: Clock,
    /// Commits so far.
    pub(crate) commits: AtomicU64,
    /// A commit that changes a watermark holds the write lock until the commit is visible.
    pub(super) copies: RwLock<Arc<Copies>>,
    digests: Mutex<Digests>,
    indexes: Mutex<Arc<Definitions>>,
    hints: Mutex<BTreeMap<NodeId, Hints>>,
    failure: OnceLock<String>,
    damage: Mutex<Option<String>>,
    is_closed: AtomicBool,
}

impl Store {
    pub(super) fn open(
        me: NodeId,
        incarnation: u32,
        engine: Arc<dyn Engine>,
        cluster: Arc<dyn Cluster>,
    ) -> io::Result<Self> {
        let newest = engine.get(CLOCK)?.map_or(Ok(0), |bytes| decode(&bytes))?;
        let mut digests = Digests::default();
        engine.scan(&[DIGEST], &[DIGEST + 1], false, &mut |key, value| {
            let (since, bucket) = split(key)?;
            digests.set(since, &bucket, decode(value)?);
            Ok(true)
        })?;
        Ok(Self {
            me,
            clock: Clock::new(cluster, incarnation, newest),
            commits: AtomicU64::new(0),
            copies: RwLock::default(),
            digests: Mutex::new(digests),
            indexes: Mutex::default(),
            hints: Mutex::new(hints::count(&*engine)?),
            failure: OnceLock::new(),
            damage: Mutex::default(),
            is_closed: AtomicBool::new(false),
            engine: Arc::new(Recent::new(engine)),
        })
    }

    pub(crate) fn copies(&self) -> Arc<Copies> {
        Arc::clone(&self.copies.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// The indexes that all further writes maintain.
    pub(crate) fn indexes(&self) -> Arc<Definitions> {
        Arc::clone(&self.indexes.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn digests(&self) -> MutexGuard<'_, Digests> {
        self.digests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn hints(&self) -> MutexGuard<'_, BTreeMap<NodeId, Hints>> {
        self.hints.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Visits a copy's stored records from `from` (inclusive) to `to` (exclusive).
    pub(crate) fn scan(
        &self,
        since: u64,
        (from, to): (&Key, &Key),
        reverse: bool,
        mut visit: impl FnMut(Key, &[u8]) -> io::Result<bool>,
    ) -> io::Result<()> {
        let [from, to] = [from, to].map(|key| stored(RECORD, since, &key.0));
        self.engine.scan(&from, &to, reverse, &mut |key, value| visit(split(key)?.1, value))
    }

    /// Records an error of the disk, after which the node opens its store again.
    pub(crate) fn fail(&self, error: &io::Error) {
        if is_damage(error) {
            *self.damage() = Some(error.to_string());
        }
        if self.failure.set(error.to_string()).is_ok() {
            tracing::error!(
                %error,
                "the store of quorum tables failed: check the disk. Quorate opens the store again \
                 when the disk has room"
            );
        }
    }

    pub(crate) fn failure(&self) -> Option<&String> {
        self.failure.get()
    }

    /// Damage that a read has found in the engine's files.
    pub(crate) fn damage(&self) -> MutexGuard<'_, Option<String>> {
        self.damage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops all answers, also those from memory, which a successor's writes would outdate.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Adopts the places that a layout assigns to this node. Only the writing thread calls this.
    pub(super) fn adopt(&self, state: &State) -> io::Result<()> {
        *self.indexes.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(definitions(state));
        let layout = &state.tables.layout;
        if layout.number == self.copies().layout {
            return Ok(());
        }
        let mut ranges = BTreeMap::new();
        for range in layout.ranges() {
            let Some(place) = layout.place(range, self.me) else { continue };
            let watermark = self.engine.get(&watermark_key(place.since, range))?;
            let stage = match (layout.is_joining(range, self.me), &watermark) {
                (false, _) => Stage::Complete,
                (true, Some(_)) => Stage::Joining,
                (true, None) => Stage::Waiting,
            };
            let watermark = watermark.map_or(Ok(Watermark::default()), |bytes| decode(&bytes))?;
            ranges.insert(range, LocalCopy { since: place.since, watermark, stage });
        }
        let copies = Arc::new(Copies { layout: layout.number, ranges });
        *self.copies.write().unwrap_or_else(PoisonError::into_inner) = copies;
        Ok(())
    }
}

fn split(key: &[u8]) -> io::Result<(u64, Key)> {
    let ([_, since @ ..], rest) =
        key.split_first_chunk::<PREFIX>().ok_or(io::ErrorKind::InvalidData)?;
    Ok((u64::from_be_bytes(*since), Key(Bytes::copy_from_slice(rest))))
}
