//! The anchor's files in the local data directory.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_core::slots::anchor::{ANCHOR, CURSOR, GUARD, Horizon, Record};
use quorate_core::{Lsn, TimelineId};
use quorate_wal::SlotState;

use super::with_files;
use crate::base::files::{Opened, private_dir, replace, sync_dir};
use crate::base::{Error, ServerOptions, files};
use crate::datadir::conf::Settings;
use crate::datadir::slot_files::{self, SLOTS, unfinished};
use crate::wal::timelines::Position;
use crate::wal::{controldata, timelines};

/// Quorate's file beside the anchor's state: the timeline and position of the record that it came from.
/// The writer's record is ahead of a standby's WAL, and a failover may make it void.
const SOURCE: &str = "source";

pub(super) fn state_path(slot: &str) -> String {
    format!("{SLOTS}/{slot}/state")
}

pub(super) fn snapshot_name(restart: Lsn) -> String {
    format!("{:X}-{:X}.snap", restart.0 >> 32, restart.0 as u32)
}

fn slot_dir(options: &ServerOptions, slot: &str) -> PathBuf {
    options.data_dir.join(SLOTS).join(slot)
}

/// Opens a directory within the data directory, without following links.
pub(super) fn open(options: &ServerOptions, path: &str) -> Result<Opened, Error> {
    let (first, rest) = path.split_once('/').unwrap_or((path, "."));
    let opened = Opened::new(&options.data_dir.join(first));
    let opened = opened.and_then(|parent| Opened::new(&parent.join(rest)));
    opened.map_err(Error::io("open", &options.data_dir.join(path)))
}

/// Whether the server has an anchor or a guard, valid or not.
pub async fn exists(options: &Arc<ServerOptions>) -> bool {
    let has = |it: &ServerOptions| Ok([ANCHOR, GUARD].iter().any(|s| slot_dir(it, s).exists()));
    with_files(options, has).await.unwrap_or(false)
}

/// The anchor's last saved positions, if it is valid and does not belong to another history.
pub async fn on_disk(options: &Arc<ServerOptions>, history: &Position) -> Option<Horizon> {
    let read = |options: &ServerOptions| {
        Ok(["state", SOURCE].map(|name| files::read(&slot_dir(options, ANCHOR).join(name)).ok()))
    };
    let [state, source] = with_files(options, read).await.ok()?;
    if let Some(source) = source {
        let (timeline, at): (TimelineId, Lsn) = serde_json::from_slice(&source).ok()?;
        let mut parts = timelines::parts(history.tli, &history.forks);
        parts.find(|(tli, _, end)| *tli == timeline && at <= *end)?;
    }
    Some(SlotState::parse(&state?)?.at)
}

/// Gives a stopped server the anchor of a record. A crash leaves the old anchor, none, or the new one.
///
/// # Errors
/// [`Error::Anchor`] if PostgreSQL would not start with it, [`Error::Io`], [`Error::Tool`].
pub async fn lay(options: &Arc<ServerOptions>, record: &Record) -> Result<(), Error> {
    let is_intact =
        SlotState::parse(&record.files.state).is_some_and(|it| it.at == record.files.at);
    if !is_intact || controldata::read(options).await?.system_id != record.system_id {
        return Err(Error::Anchor("the saved anchor slot does not fit this data".to_owned()));
    }
    let record = record.clone();
    with_files(options, move |options| write(options, &record)).await
}

fn write(options: &ServerOptions, record: &Record) -> Result<(), Error> {
    let (owner, at) = (options.run_as.as_ref(), record.files.at);
    let list = |dir: &Opened| fs::read_dir(dir.join("")).map_err(Error::io("read", &dir.join("")));
    remove(options)?;
    let slots = open(options, SLOTS)?;
    let snapshots = open(options, "pg_logical/snapshots")?;
    match list(&slots)?.count() {
        // All slots share these files.
        0 => list(&snapshots)?.flatten().try_for_each(|it| files::remove(&it.path()).map(drop))?,
        others if others < Settings::default().max_replication_slots as usize => {}
        _ => return Err(Error::Anchor("no replication slot is free for the anchor".to_owned())),
    }
    if let Some(snapshot) = &record.files.snapshot {
        replace(&snapshots.join(snapshot_name(at.restart)), snapshot, owner)?;
    }
    sync_dir(&snapshots.join(""))?;
    let unfinished = unfinished(&slots, ANCHOR);
    let dir = private_dir(&unfinished, owner)?;
    let source = serde_json::json!([record.timeline, at.confirmed]).to_string();
    replace(&dir.join("state"), &record.files.state, owner)?;
    replace(&dir.join(SOURCE), source.as_bytes(), owner)?;
    sync_dir(&dir.join(""))?;
    fs::rename(&unfinished, slots.join(ANCHOR)).map_err(Error::io("rename", &unfinished))?;
    sync_dir(&slots.join(""))
}

/// Removes Quorate's slots from a stopped server.
pub(crate) fn remove(options: &ServerOptions) -> Result<(), Error> {
    [ANCHOR, GUARD, CURSOR].into_iter().try_for_each(|slot| slot_files::remove(options, slot))
}
