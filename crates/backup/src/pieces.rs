//! Removes the pieces of segments that are stored whole, in a thread of its own so that no new WAL waits.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use quorate_core::backup::{Object, Segment};

use crate::Store;
use crate::archived::segment_of;
use crate::limits::PIECES_STAY;
use crate::removal::remove_each;

/// Pieces that a whole segment has replaced.
#[derive(Debug, Default)]
pub(crate) struct Replaced {
    /// Since when each has waited.
    waiting: VecDeque<(Instant, Vec<Object>)>,
    /// Returns its pieces if a removal has failed.
    removing: Option<JoinHandle<Vec<Object>>>,
}

impl Replaced {
    pub(crate) fn add(&mut self, pieces: Vec<Object>) {
        if !pieces.is_empty() {
            self.waiting.push_back((Instant::now(), pieces));
        }
    }

    /// Adds the pieces in a folder that an earlier writer had no time to remove.
    pub(crate) fn find(&mut self, objects: &[Object]) {
        let whole = objects.iter().filter(|object| matches!(object, Object::Whole(_)));
        let whole: BTreeSet<Segment> = whole.filter_map(segment_of).collect();
        let is_replaced =
            |o: &&Object| matches!(o, Object::Piece { segment, .. } if whole.contains(segment));
        self.add(objects.iter().filter(is_replaced).cloned().collect());
    }

    /// Begins to remove the pieces that no reader can need any more, unless a removal is running.
    pub(crate) fn remove(&mut self, store: &Arc<dyn Store>, segment_bytes: u64) {
        if let Some(ended) = self.removing.take_if(|thread| thread.is_finished()) {
            self.add(ended.join().unwrap_or_default());
        }
        let due = self.waiting.partition_point(|(since, _)| since.elapsed() >= PIECES_STAY);
        if due == 0 || self.removing.is_some() {
            return;
        }
        let pieces: Vec<Object> =
            self.waiting.drain(..due).flat_map(|(_, pieces)| pieces).collect();
        let store = Arc::clone(store);
        let remove = move || {
            let mut errors = Vec::new();
            remove_each(&*store, &pieces, segment_bytes, &mut errors);
            if errors.is_empty() { Vec::new() } else { pieces }
        };
        // Without a thread, the pieces go when their segment expires.
        self.removing = thread::Builder::new().name("archive-remove".to_owned()).spawn(remove).ok();
    }

    /// Lets the time pass for which pieces stay, and waits for their removal.
    #[cfg(test)]
    pub(crate) fn expire(&mut self, store: &Arc<dyn Store>, segment_bytes: u64) {
        for (since, _) in &mut self.waiting {
            *since = since.checked_sub(PIECES_STAY).unwrap_or(*since);
        }
        self.remove(store, segment_bytes);
        assert!(self.removing.take().is_none_or(|thread| thread.join().unwrap().is_empty()));
    }
}
