//! The directory `undone` of a node: the rows of each undo, and which transactions this host has undone.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use quorate_agent::node::wall_millis;
use quorate_wal::Committed;

use crate::cli::Global;
use crate::cli::api_client::Failure;

const DIRECTORY: &str = "undone";

/// The name for the rows of an undo that begins now.
pub(super) fn new_file(global: &Global, first: &Committed) -> Result<PathBuf> {
    let dir = std::path::absolute(global.dir())?.join(DIRECTORY);
    let made = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
    made.with_context(|| format!("cannot create {}", dir.display()))?;
    Ok(dir.join(format!("{}-{}.jsonl", first.id, wall_millis())))
}

/// The file with the ID of a transaction's undo. PostgreSQL reuses IDs, so its name has the time too.
fn mark(global: &Global, commit: &Committed) -> PathBuf {
    global.dir().join(DIRECTORY).join(format!("{}-{}.undone", commit.id, commit.time.millis()))
}

/// Refuses transactions that this host has undone.
pub(super) fn check_new(global: &Global, commits: &[Committed]) -> Result<()> {
    let undone = |commit: &Committed| {
        let undo = fs::read_to_string(mark(global, commit)).ok()?;
        Some(format!("transaction {} has already undone transaction {}", undo.trim(), commit.id))
    };
    let undone: Vec<String> = commits.iter().filter_map(undone).collect();
    if !undone.is_empty() {
        let undone = undone.join("; ");
        bail!(Failure::Refused(format!(
            "{undone}. Nothing has changed. To undo rows that it has skipped, add --again --skip-conflicts"
        )));
    }
    Ok(())
}

/// Remembers an undo that has committed.
pub(super) fn note_undone(global: &Global, commits: &[Committed], undo: u64) {
    for path in commits.iter().map(|commit| mark(global, commit)) {
        if let Err(error) = fs::write(&path, format!("{undo}\n")) {
            eprintln!("note: cannot write {}: {error}", path.display());
        }
    }
}
