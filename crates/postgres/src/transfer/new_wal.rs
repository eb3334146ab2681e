//! Verifies the writer's WAL, and lays it out as a walreceiver would (rule 6).

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use quorate_core::Lsn;
use quorate_wal::limits::SPAN_BYTES;
use quorate_wal::patch::{Branch, Doubt, Span, check_effect};
use quorate_wal::{Effect, Reader, Record, Relation};

use super::edit::{Edit, Target};
use super::source::Source;
use crate::base::Error;
use crate::wal::timelines;
use crate::wal::wal_dir::History;

/// The WAL from the beginning of a segment on.
pub(super) struct NewWal {
    pub(super) history: History,
    reader: Reader,
    /// The end of what was requested.
    requested: u64,
    /// The end of the last record.
    pub(super) verified: Lsn,
    /// The relations that it creates.
    pub(super) created: BTreeSet<Relation>,
    /// The first record that a patch or a copy cannot replay.
    pub(super) doubt: Option<Doubt>,
}

impl NewWal {
    /// Only the records from `from` on are new.
    pub(super) fn new(history: History, from: Lsn) -> Self {
        let reader = Reader::with_effects(from, history.segment_bytes);
        let (requested, created) = (reader.position().0, BTreeSet::new());
        Self { history, reader, requested, verified: from, created, doubt: None }
    }

    /// The end of the bytes that have arrived.
    pub(super) fn position(&self) -> Lsn {
        self.reader.position()
    }

    /// The next span to request, of the WAL up to `end`.
    pub(super) fn request(&mut self, end: u64) -> Option<Span> {
        let (at, offset) = (self.requested, self.requested % self.history.segment_bytes);
        let size =
            end.min((at + 1).next_multiple_of(SPAN_BYTES)).checked_sub(at).filter(|it| *it > 0)?;
        self.requested += size;
        let path = format!("pg_wal/{}", self.history.name_at(at));
        Some(Span { path, bytes: offset..offset + size, compared_end: 0, pads: false })
    }

    /// Takes the next bytes, which lie within one segment.
    pub(super) fn take(&mut self, bytes: &[u8], target: &mut dyn Target) -> Result<(), Error> {
        let at = self.position().0;
        let mut see = |record: Record| {
            for effect in record.effects {
                let doubt = check_effect(record.at, effect, Branch::New).err();
                self.doubt = self.doubt.take().or(doubt);
                if let Effect::Create(relation) = effect {
                    self.created.insert(relation);
                }
            }
            self.verified = record.end;
            ControlFlow::Continue(())
        };
        let _ =
            self.reader.push(bytes, &mut see).map_err(|invalid| Doubt::WritersGap(invalid.at))?;
        self.requested = self.requested.max(self.position().0);
        self.place(at, bytes, target)
    }

    /// Each timeline of the segment gets its file, so that this node can send the WAL to others.
    fn place(&self, at: u64, bytes: &[u8], target: &mut dyn Target) -> Result<(), Error> {
        let size = self.history.segment_bytes;
        let (number, offset) = (at / size, at % size);
        for (timeline, begin, end) in
            timelines::parts(self.history.lineage.timeline, &self.history.lineage.forks)
        {
            if begin.0 / size > number || end.0 <= at {
                continue;
            }
            let name = timelines::segment_name(timeline, number, size);
            let (path, length) = (format!("pg_wal/{name}"), (end.0 - at).min(bytes.len() as u64));
            if offset == 0 {
                target.edit(&path, Edit::Remove)?;
                target.edit(&path, Edit::Resize(size))?;
            }
            target.edit(&path, Edit::Write(offset, &bytes[..length as usize]))?;
            if offset + length == size || at + length == end.0 {
                mark_archived(&name, target)?;
            }
        }
        Ok(())
    }

    /// Fetches the history files from this timeline to the writer's.
    pub(super) fn fetch_histories(
        &self,
        first: u32,
        source: &Source,
        target: &mut dyn Target,
    ) -> Result<(), Error> {
        let timelines = first..=self.history.lineage.timeline.0;
        let paths: Vec<_> = timelines.map(|it| format!("pg_wal/{it:08X}.history")).collect();
        for (path, content) in source.files(&paths)? {
            target.replace(&path, &content)?;
            mark_archived(path.trim_start_matches("pg_wal/"), target)?;
        }
        Ok(())
    }
}

/// Otherwise a user's `archive_command` would get the writer's files again after a promotion.
fn mark_archived(name: &str, target: &mut dyn Target) -> Result<(), Error> {
    target.edit(&format!("pg_wal/archive_status/{name}.done"), Edit::Resize(0))
}
