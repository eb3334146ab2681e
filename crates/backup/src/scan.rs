//! Reads the records of archived WAL, without a server and without room on a disk.

use std::ops::{ControlFlow, Range};

use quorate_core::Lsn;
use quorate_core::backup::{Lineage, Listing, Object, Wal};
use quorate_wal::{Goal, Reader, Record, Search, Searched, Time};

use crate::feeder::at_once;
use crate::limits::{LAST_COMMIT_SEGMENTS, SCAN_BYTES};
use crate::{Error, Store, StoreError, archived};

/// The WAL of one history.
#[derive(Clone, Copy)]
pub(crate) struct Scan<'a> {
    pub(crate) store: &'a dyn Store,
    pub(crate) listing: &'a Listing,
    pub(crate) lineage: &'a Lineage,
    /// Receives the position that is read.
    pub(crate) progress: &'a dyn Fn(Lsn),
}

/// The result of a search in a stretch of WAL.
#[derive(Debug)]
pub(crate) struct Scanned {
    pub(crate) searched: Searched,
    /// The end of the WAL that was read.
    pub(crate) end: Lsn,
    /// Why the WAL from there on cannot be read, however often one tries.
    pub(crate) failure: Option<Error>,
}

impl Scan<'_> {
    /// Searches the records that begin within `stretch`, as far as the WAL has no gap.
    pub(crate) fn search(
        &self,
        stretch: Range<Lsn>,
        goal: Goal,
        floor: Lsn,
    ) -> Result<Scanned, Error> {
        let size = self.listing.record.segment_bytes;
        let (mut reader, mut search) = (Reader::new(stretch.start, size), Search::new(goal, floor));
        let until = self.listing.wal.whole_until(self.lineage, stretch.start).min(stretch.end);
        let (mut seen, mut valid) = (stretch.start, Lsn(u64::MAX));
        let mut see = |record: Record| {
            seen = record.end;
            let is_last = record.end >= stretch.end;
            search.see(record)?;
            if is_last { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        let read = self.each(stretch.start..until, |object, begin, bytes| {
            // A whole segment may stand in for several of its pieces.
            let news = bytes.get(reader.position().bytes_since(begin) as usize..);
            let pushed = reader.push(news.unwrap_or_default(), &mut see);
            (self.progress)(reader.position());
            pushed.map_err(|invalid| {
                valid = invalid.at;
                let place = self.store.place(&object.name(size));
                Error::Damaged { place, reason: invalid.to_string() }
            })
        });
        let failure = match read {
            Ok(()) => None,
            Err(
                lasting @ (Error::Damaged { .. }
                | Error::Store(StoreError::Key { .. } | StoreError::NotFound { .. })),
            ) => Some(lasting),
            Err(error) => return Err(error),
        };
        let end = reader.position().min(valid).max(seen);
        Ok(Scanned { searched: search.finish(end), end, failure })
    }

    /// Gives the records that begin within `stretch` to `see`, with their footprints, as far as the WAL
    /// has no gap. Returns the end of the last one.
    pub(crate) fn footprints(
        &self,
        stretch: Range<Lsn>,
        mut see: impl FnMut(Record) -> ControlFlow<()>,
    ) -> Result<Lsn, Error> {
        let size = self.listing.record.segment_bytes;
        let (mut reader, mut seen) = (Reader::with_footprints(stretch.start, size), stretch.start);
        let mut see = |record: Record| {
            seen = record.end;
            see(record)?;
            if seen >= stretch.end { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        self.each(stretch.clone(), |object, begin, bytes| {
            let news = bytes.get(reader.position().bytes_since(begin) as usize..);
            let pushed = reader.push(news.unwrap_or_default(), &mut see);
            (self.progress)(reader.position());
            let place = || self.store.place(&object.name(size));
            pushed.map_err(|invalid| Error::Damaged { place: place(), reason: invalid.to_string() })
        })?;
        Ok(seen)
    }

    /// The time of the first commit at or after a record's position.
    pub(crate) fn first_commit(&self, from: Lsn) -> Result<Option<Time>, Error> {
        let size = self.listing.record.segment_bytes;
        let commit =
            |(start, end)| Ok(self.search(start..end, Goal::End, from)?.searched.first_commit);
        // Segment by segment, so that little is read after that commit.
        let end = self.listing.wal.whole_until(self.lineage, from);
        let ends = (from.0 / size + 1..=end.0.div_ceil(size)).map(|number| Lsn(number * size));
        let starts = [from].into_iter().chain(ends.clone());
        starts.zip(ends).map(commit).find_map(Result::transpose).transpose()
    }

    /// The time of the last commit within a stretch; `None` if there is none near its end.
    pub(crate) fn last_commit(&self, stretch: Range<Lsn>) -> Result<Option<Time>, Error> {
        let size = self.listing.record.segment_bytes;
        let numbers = stretch.start.0 / size..stretch.end.0.div_ceil(size);
        for number in numbers.rev().take(LAST_COMMIT_SEGMENTS as usize) {
            let start = Lsn(number * size).max(stretch.start);
            let end = Lsn((number + 1) * size).min(stretch.end);
            let Scanned { searched, failure, .. } = self.search(start..end, Goal::End, start)?;
            if failure.is_some() || searched.last.time.is_some() {
                return Ok(searched.last.time.filter(|_| failure.is_none()));
            }
        }
        Ok(None)
    }

    /// Gives each object from the segment of the stretch's start on to `take`, with the position of
    /// its first byte. The last record of the stretch may end in the objects after it.
    fn each(
        &self,
        stretch: Range<Lsn>,
        mut take: impl FnMut(&Object, Lsn, &[u8]) -> Result<ControlFlow<()>, Error>,
    ) -> Result<(), Error> {
        let size = self.listing.record.segment_bytes;
        if stretch.is_empty() {
            return Ok(());
        }
        let until = self.listing.wal.whole_until(self.lineage, stretch.start);
        let segments = (stretch.start.0 / size..until.0.div_ceil(size))
            .map(|number| Wal::file_for(self.lineage, number, size));
        let mut objects =
            segments.flat_map(|segment| self.listing.wal.parts_of(segment)).peekable();
        let together = self.store.reads_at_once().min((SCAN_BYTES / size) as usize).max(1);
        loop {
            // Most searches need nothing after their stretch.
            let is_needed = |object: &Object| archived::begin(object, size) < stretch.end;
            let first = objects.next();
            let more = std::iter::from_fn(|| objects.next_if(is_needed));
            let batch: Vec<Object> = first.into_iter().chain(more).take(together).collect();
            if batch.is_empty() {
                return Ok(());
            }
            let store = self.store;
            // An object that is fetched ahead and never needed may fail without harm.
            for (object, fetched) in batch.iter().zip(at_once(&batch, |o| fetch(store, o, size))) {
                let (begin, bytes) = fetched?;
                if take(object, begin, &bytes)?.is_break() {
                    return Ok(());
                }
            }
        }
    }
}

/// The bytes of an object, and the position of the first one.
fn fetch(store: &dyn Store, object: &Object, size: u64) -> Result<(Lsn, Vec<u8>), Error> {
    archived::read_listed(store, std::slice::from_ref(object), |objects| {
        let is_whole = matches!(objects[0], Object::Whole(_));
        let mut bytes = Vec::with_capacity(if is_whole { size as usize } else { 0 });
        archived::read(store, &objects[0], size, |more| {
            bytes.extend_from_slice(more);
            Ok(())
        })?;
        Ok((archived::begin(&objects[0], size), bytes))
    })
}
