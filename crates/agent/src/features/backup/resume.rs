//! Decides whether a restore can continue in the directory of an interrupted one.
//!
//! An unpacked backup suits any moment after it. Replay cannot be undone, so once it has begun, the
//! files suit only the same history, and no earlier moment.

use std::collections::BTreeMap;
use std::path::PathBuf;

use quorate_backup::{is_partly_unpacked, tablespace_mark};
use quorate_core::backup::BackupRecord;
use quorate_core::{Lsn, TimelineId};
use quorate_postgres::{ServerOptions, interrupted_restore};
use serde::{Deserialize, Serialize};

use super::restore::{Restore, explain};

/// Where a restore begins its work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Begin {
    /// With the backup, or with the rest of it.
    Copy,
    /// With the WAL from this position on.
    Replay(Lsn),
}

#[derive(Debug, Serialize, Deserialize)]
struct Note {
    backup: BackupRecord,
    /// Noted before the server starts.
    replay: Option<Replay>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Replay {
    course: Course,
    /// Replay may have come this far.
    end: Lsn,
    settings_bytes: usize,
}

/// Everything but the end that decides what replay writes, and where.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Course {
    archive: String,
    timeline: TimelineId,
    forks: Vec<(TimelineId, Lsn)>,
    next_timeline: Option<TimelineId>,
    data: String,
    tablespaces: BTreeMap<String, String>,
}

/// The backup of the interrupted restore in a server's directory.
pub fn interrupted_backup(options: &ServerOptions) -> Option<BackupRecord> {
    read(options).map(|note| note.backup)
}

fn read(options: &ServerOptions) -> Option<Note> {
    serde_json::from_slice(&interrupted_restore::note(options)?).ok()
}

impl Restore {
    /// Stops the server of an interrupted restore, and prepares its files for this one. The caller
    /// has locked the directory.
    ///
    /// # Errors
    /// Why this restore must start over.
    pub async fn resume(&self) -> Result<Begin, String> {
        let (options, plan) = (&self.options, &self.plan);
        if !self.can_continue() {
            return Err("a partial restore continues no other".to_owned());
        }
        let note = read(options).ok_or("it has not recorded its progress")?;
        if note.backup != plan.backup {
            return Err(format!("it used backup {}", note.backup.id));
        }
        let Some(replay) = note.replay else {
            let is_begun = is_partly_unpacked(&self.listing, &plan.backup, &self.directories());
            return is_begun.then_some(Begin::Copy).ok_or("its files cannot be continued".into());
        };
        let is_marked = |place: &PathBuf| tablespace_mark::is_for(place, &options.data_dir);
        if replay.course != self.course() || !self.tablespaces.values().all(is_marked) {
            return Err("it had another history or other directories".to_owned());
        }
        if replay.end > plan.stop.end {
            return Err("it was replaying to a later moment".to_owned());
        }
        // Quorate links such a tablespace before replay, which may have removed the link since.
        if !plan.patches.is_empty() {
            return Err("its WAL creates a tablespace".to_owned());
        }
        quorate_postgres::kill_leftovers(options).map_err(explain)?;
        let from = interrupted_restore::reopen(options, plan.backup.from, replay.settings_bytes);
        let from = from.await.map_err(|e| e.to_string())?;
        from.map(Begin::Replay).ok_or("its server has ended replay, or ran without fsync".into())
    }

    /// A restore that took over the files of a partial one would lack tables.
    fn can_continue(&self) -> bool {
        !self.plan.is_partial() && !self.plan.is_held
    }

    /// Records the step that is about to begin.
    pub(super) fn note(&self, step: Begin) -> Result<(), String> {
        if !self.can_continue() {
            return Ok(());
        }
        let replay = (step != Begin::Copy).then(|| Replay {
            course: self.course(),
            end: self.plan.stop.end,
            settings_bytes: interrupted_restore::settings_bytes(&self.options),
        });
        let note = serde_json::to_vec(&Note { backup: self.plan.backup.clone(), replay });
        let note = note.map_err(|e| format!("cannot record the restore's progress: {e}"))?;
        interrupted_restore::set_note(&self.options, Some(&note)).map_err(explain)
    }

    fn course(&self) -> Course {
        let into = self.directories();
        let place = |oid: &String| (oid.clone(), into.tablespace(oid).display().to_string());
        Course {
            archive: self.store.place(""),
            timeline: self.listing.lineage.timeline,
            forks: self.listing.lineage.forks.clone(),
            next_timeline: self.timeline,
            data: into.data.display().to_string(),
            tablespaces: self.plan.tablespaces.keys().map(place).collect(),
        }
    }
}
