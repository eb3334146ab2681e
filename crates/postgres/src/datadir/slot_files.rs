//! Removes replication slots from a stopped server.

use std::fs;
use std::path::PathBuf;

use quorate_core::slots::CONFLICT_DETECTION;

use crate::base::files::{Opened, remove_tree, sync_dir};
use crate::base::{Error, ServerOptions};

/// The directory of all slots, within the data directory.
pub(crate) const SLOTS: &str = "pg_replslot";

/// The version that has reserved the name [`CONFLICT_DETECTION`].
const CONFLICT_DETECTION_SINCE: u32 = 19;

/// PostgreSQL deletes such a directory when it starts. Any other without a state file stops it.
pub(crate) fn unfinished(slots: &Opened, slot: &str) -> PathBuf {
    slots.join(format!("{slot}.tmp"))
}

/// Removes a slot, if it exists.
pub(crate) fn remove(options: &ServerOptions, slot: &str) -> Result<(), Error> {
    let dir = options.data_dir.join(SLOTS);
    if !dir.join(slot).exists() {
        return Ok(());
    }
    let slots = Opened::new(&dir).map_err(Error::io("open", &dir))?;
    let aside = unfinished(&slots, slot);
    remove_tree(&aside)?;
    fs::rename(slots.join(slot), &aside).map_err(Error::io("rename into", &aside))?;
    sync_dir(&slots.join(""))?;
    remove_tree(&aside)
}

/// Removes the slot that a former writer has kept for its subscriptions. A standby never advances
/// that slot and cannot drop it, so its feedback would keep the writer from vacuuming for ever.
pub(crate) fn remove_conflict_detection(options: &ServerOptions) -> Result<(), Error> {
    if options.install.major() < CONFLICT_DETECTION_SINCE {
        return Ok(());
    }
    remove(options, CONFLICT_DETECTION)
}
