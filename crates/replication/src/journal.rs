//! The recent changes of definitions in one term. The writer's node fills it before those commits
//! become visible, and gateways of other nodes keep a copy.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_core::{Lsn, Term};
pub use quorate_wal::DefinitionChange;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use crate::limits;

/// The changes of one term.
#[derive(Debug)]
pub struct Journal {
    term: Term,
    /// 0 once it is closed.
    end: AtomicU64,
    kept: Mutex<Kept>,
    news: Notify,
}

#[derive(Debug)]
struct Kept {
    /// No change after this position is missing.
    begin: Lsn,
    changes: VecDeque<Arc<DefinitionChange>>,
    bytes: usize,
}

impl Journal {
    /// A journal that gets all changes after `begin`.
    pub fn new(term: Term, begin: Lsn) -> Arc<Self> {
        let kept = Mutex::new(Kept { begin, changes: VecDeque::new(), bytes: 0 });
        Arc::new(Self { term, end: AtomicU64::new(begin.0), kept, news: Notify::new() })
    }

    /// The term.
    pub fn term(&self) -> Term {
        self.term
    }

    /// The end of the last change, or else the beginning. `None` once changes may be missed.
    #[inline]
    pub fn end(&self) -> Option<Lsn> {
        Some(Lsn(self.end.load(Ordering::Acquire))).filter(|end| end.0 > 0)
    }

    /// The changes after a position. Older ones may be gone, so this also returns the position after
    /// which the list is complete.
    pub fn since(&self, position: Lsn) -> (Lsn, Vec<Arc<DefinitionChange>>) {
        let kept = self.kept();
        let first = kept.changes.partition_point(|change| change.end <= position);
        (position.max(kept.begin), kept.changes.range(first..).cloned().collect())
    }

    /// Resolves at the first change or the closing after this call.
    pub fn news(&self) -> Notified<'_> {
        self.news.notified()
    }

    /// Adds the next change.
    pub fn add(&self, change: DefinitionChange) {
        let bytes = |it: &DefinitionChange| size_of_val(it) + size_of_val(&it.objects[..]);
        let end = change.end;
        let mut kept = self.kept();
        kept.bytes += bytes(&change);
        kept.changes.push_back(Arc::new(change));
        while kept.bytes > limits::JOURNAL_BYTES_MAX
            && let Some(oldest) = kept.changes.pop_front()
        {
            kept.bytes -= bytes(&oldest);
            kept.begin = oldest.end;
        }
        self.end.store(end.0, Ordering::Release);
        self.news.notify_waiters();
    }

    /// Records that no more changes are added.
    pub fn close(&self) {
        self.end.store(0, Ordering::Release);
        self.news.notify_waiters();
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_journal_shows_that_it_lacks_old_changes() {
        let journal = Journal::new(Term(1), Lsn(1));
        for end in [2, 3, 4].map(Lsn) {
            let objects = vec![7; limits::JOURNAL_BYTES_MAX / 10];
            journal.add(DefinitionChange { end, xid: 9, database: 5, objects });
        }
        let since = |position| {
            let (begin, changes) = journal.since(Lsn(position));
            (begin.0, changes.len())
        };
        assert_eq!([1, 2, 3, 4].map(since), [(2, 2), (2, 2), (3, 1), (4, 0)]);
    }
}
