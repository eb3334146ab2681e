//! The WAL that a server needs to start on rewound data. Replay begins at the redo position, which
//! may be long before the checkpoint record that names it.
//!
//! `pg_rewind` removes WAL files that the source does not have, except those from the checkpoint
//! record on. This module restores the files before that.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_core::backup::Lineage;
use quorate_core::{Lsn, TimelineId};

use crate::base::files::{Opened, read, sync_dir};
use crate::base::staging::Staging;
use crate::base::{Error, ServerOptions};
use crate::wal::controldata::ControlData;
use crate::wal::timelines;
use crate::wal::wal_dir::WalDir;

/// The position from which a server that starts on this data requests WAL from its writer. This is
/// `end`, the end in its control file, if all WAL before it is there.
pub fn asks_from(
    options: &ServerOptions,
    control: &ControlData,
    end: Lsn,
    history: (TimelineId, &[(TimelineId, Lsn)]),
) -> Lsn {
    let redo = label(&options.data_dir).map_or(control.redo, |(redo, _)| redo);
    let bytes = control.segment_bytes;
    let lineage = Lineage { timeline: history.0, forks: history.1.to_vec() };
    let wal = WalDir::of_data(&options.data_dir, lineage, bytes);
    // An ancestor's file has a segment only up to the fork. A rewind leaves such a file behind.
    let holds = |segment: &u64| {
        let last_needed = ((segment + 1) * bytes).min(end.0).saturating_sub(1);
        wal.file_at(Lsn(last_needed)).is_some()
    };
    match (redo.0 / bytes..=end.0.saturating_sub(1) / bytes).find(|segment| !holds(segment)) {
        None => end,
        // The segment before the missing one may be incomplete.
        Some(missing) => redo.max(Lsn(missing.saturating_sub(1) * bytes)),
    }
}

/// The redo position and the checkpoint position in `backup_label`. The file exists until a server
/// has started on copied or rewound data.
pub(crate) fn label(data_dir: &Path) -> Option<(Lsn, Lsn)> {
    let text = String::from_utf8(read(&data_dir.join("backup_label")).ok()?).ok()?;
    let position = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().next()?.parse().ok()
    };
    Some((position("START WAL LOCATION:")?, position("CHECKPOINT LOCATION:")?))
}

/// The path beside which WAL files can have hard links, which must be on the same disk.
fn beside(options: &ServerOptions) -> PathBuf {
    let (data, wal) = (&options.data_dir, options.data_dir.join("pg_wal"));
    let device = |path: &Path| fs::metadata(path).map(|m| m.dev()).ok();
    match (device(&wal), data.parent().and_then(device)) {
        (Some(wal_disk), Some(data_disk)) if wal_disk != data_disk => {
            fs::canonicalize(wal).unwrap_or(data.clone())
        }
        _ => data.clone(),
    }
}

/// Hard links to all WAL segments of a stopped server. They are beside its data directory, or
/// beside `pg_wal` if that is on another disk.
pub(crate) struct SavedWal {
    links: Opened,
    wal: PathBuf,
    segment_bytes: u64,
}

impl SavedWal {
    const KIND: &str = "rewinding";

    /// Removes all these links, also those of an interrupted rewind.
    pub(crate) fn clear(options: &ServerOptions) {
        if let Err(e) = Staging::clear(&beside(options), Self::KIND) {
            tracing::warn!(
                error = %e,
                "cannot remove the WAL segments that a rewind saved beside the data directory"
            );
        }
    }

    /// Creates a link to each segment.
    pub(crate) fn save(options: &ServerOptions, segment_bytes: u64) -> Result<Self, Error> {
        let staging = Staging::begin(&beside(options), Self::KIND, options.run_as.as_ref())?;
        let links = staging.open()?;
        let wal = options.data_dir.join("pg_wal");
        for (name, _) in timelines::segments(&wal, segment_bytes)? {
            let (from, to) = (wal.join(&name), links.join(&name));
            fs::hard_link(&from, &to).map_err(Error::io("link", &from))?;
        }
        Ok(Self { links, wal, segment_bytes })
    }

    /// Restores missing segments between the redo position and the checkpoint. This server replayed
    /// them before, under the same names, and they are older than the fork. Returns how many it
    /// restored.
    pub(crate) fn restore(&self, data_dir: &Path) -> Result<usize, Error> {
        let Some((redo, checkpoint)) = label(data_dir) else { return Ok(0) };
        let bytes = self.segment_bytes;
        let needed = redo.0 / bytes..checkpoint.0 / bytes;
        let mut count = 0;
        for (name, segment) in timelines::segments(&self.links.join(""), bytes)? {
            let (from, to) = (self.links.join(&name), self.wal.join(&name));
            // An earlier recovery may have recycled the file as another segment.
            let is_intact = timelines::has_content(&from, segment * bytes);
            if needed.contains(&segment) && is_intact && !to.exists() {
                fs::hard_link(&from, &to).map_err(Error::io("link", &to))?;
                count += 1;
            }
        }
        sync_dir(&self.wal)?;
        Ok(count)
    }
}
