//! Drills in the replicated state: one runs at a time, and each leaves a record.

use super::{Applied, State, WallMillis};
use crate::NodeId;
use crate::archive_id::ArchiveId;
use crate::authority::Phase;
use crate::because::Because;
use crate::drill::{Drill, Record, Running};
use crate::limits::DRILLS_MAX;

impl State {
    /// The recorded drills, oldest first, without those that restored from an earlier archive.
    pub fn valid_drills(&self) -> impl DoubleEndedIterator<Item = &Record> {
        let [first, second] = ArchiveId::BOTH.map(|id| self.archive_since(id));
        self.drills.iter().filter(move |record| match record.drill.archive() {
            None => true,
            Some(ArchiveId::First) => record.at >= first,
            Some(ArchiveId::Second) => record.at >= second,
        })
    }

    /// When an archive last got another place or folder.
    fn archive_since(&self, id: ArchiveId) -> WallMillis {
        let changes = self.documents.iter().zip(self.documents.iter().skip(1));
        let mut changes =
            changes.filter(|(a, b)| a.document.archive.place(id) != b.document.archive.place(id));
        let since = changes.next_back().map_or(0, |(_, changed)| changed.at);
        since.max(self.archive.moved.as_ref().map_or(0, |moved| moved.at))
    }

    /// Checks whether a drill may begin now.
    ///
    /// # Errors
    /// The obstacle, and what to do.
    pub fn may_drill(&self, at: WallMillis) -> Result<(), String> {
        if let Some(other) = self.drill.as_ref().filter(|d| d.until > at) {
            return Err(format!(
                "{} is already running a drill ({}): wait until the drill ends, or run `quorate \
                 drill abort`",
                other.conductor, other.drill
            ));
        }
        if self.paused {
            return Err("automation is paused: run `quorate resume` first".to_owned());
        }
        if self.authority.phase != Phase::Serving || self.authority.switchover.is_some() {
            return Err("the writer is changing: try again when the new writer is ready".to_owned());
        }
        Ok(())
    }

    pub(super) fn begin_drill(
        &mut self,
        at: WallMillis,
        drill: Drill,
        conductor: NodeId,
        until: WallMillis,
    ) -> Applied {
        self.may_drill(at)?;
        let last = self.drills.back().map(|r| r.id).max(self.drill.as_ref().map(|d| d.id));
        let id = last.map_or(1, |id| id + 1);
        self.drill = Some(Running { id, drill, conductor, until });
        let text = format!("{conductor} begins the drill {drill} (number {id})");
        self.note(at, "drill-begun", Because::new("op-drill", text));
        Ok(())
    }

    pub(super) fn end_drill(&mut self, at: WallMillis, record: &Record) -> Applied {
        if self.drill.as_ref().is_none_or(|d| d.id != record.id) {
            return Err(format!("drill {} is not running", record.id));
        }
        self.drill = None;
        let kind = format!("drill-{}", record.outcome.word());
        let text =
            format!("the drill {} (number {}): {}", record.drill, record.id, record.sentence);
        self.note(at, &kind, Because::new("op-drill", text));
        self.drills.push_back(record.clone());
        if self.drills.len() > DRILLS_MAX {
            self.drills.pop_front();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Term;
    use crate::document::Document;
    use crate::drill::{Measures, Outcome};
    use crate::state::DocumentVersion;

    #[test]
    fn a_restore_from_an_earlier_archive_proves_nothing() {
        let mut state = State::default();
        for (at, to) in [(0, "/a"), (20, "/b"), (40, "/b")] {
            let mut document = Document::default();
            document.archive.to = Some(to.to_owned());
            state.documents.push_back(DocumentVersion {
                version: at,
                at,
                document: document.into(),
            });
        }
        for (at, drill) in [(5, Drill::Switchover), (10, Drill::Restore), (30, Drill::Restore)] {
            let node = NodeId::new("n1").unwrap();
            state.drills.push_back(Record {
                id: at,
                drill,
                at,
                seconds: 1,
                conductor: node,
                writer: node,
                term: Term(1),
                outcome: Outcome::Passed,
                sentence: String::new(),
                measures: Measures::default(),
                checks: Vec::new(),
            });
        }
        assert_eq!(state.valid_drills().map(|record| record.at).collect::<Vec<_>>(), [5, 30]);
    }
}
