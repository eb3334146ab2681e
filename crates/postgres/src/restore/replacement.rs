//! Puts a restored database in place of a node's own.
//!
//! ```text
//!   restored/data               the restored server, which an operator looks at
//!   restored/quorate-sealed     its timeline, once it is stopped and ready to be a node's
//!   data                        gets the restored files by one rename
//!   data.before-restore-<n>     the node's former database, until an operator removes it
//! ```

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use quorate_core::TimelineId;

use crate::base::files::{read, remove, remove_tree, replace, sync_dir, with_suffix};
use crate::base::staging::is_empty;
use crate::base::{Error, ServerOptions};
use crate::datadir::contents::replace_signal;
use crate::datadir::tablespaces;
use crate::restore::recovery;
use crate::restore::recovery::SETTINGS;
use crate::wal::{controldata, timelines};

const SEALED: &str = "quorate-sealed";

/// The directory in which a node's next database is restored, on the disk of its present one.
pub fn directory(node: &ServerOptions) -> PathBuf {
    node.data_dir.with_file_name("restored")
}

/// The server that runs there.
pub fn server(node: &ServerOptions) -> ServerOptions {
    recovery::home_like(node, &directory(node))
}

/// Lets the restored server keep all WAL from now on. Its timeline is in no archive yet, and even
/// readers make it write WAL.
///
/// # Errors
/// [`Error::Tool`], [`Error::Io`].
pub async fn keep_wal(node: &ServerOptions) -> Result<(), Error> {
    let restored = server(node);
    recovery::set(&restored, "", &[("wal_keep_size", "2147483647MB")])?;
    recovery::control(&restored, "reload").await
}

/// Stops the restored server, and turns its files into those of a node. Returns their timeline.
///
/// # Errors
/// [`Error::Past`] for a database that cannot be a node's, [`Error::Tool`], [`Error::Io`].
pub async fn seal(node: &ServerOptions) -> Result<TimelineId, Error> {
    let restored = server(node);
    recovery::control(&restored, "stop").await?;
    let control = controldata::read(&restored).await?;
    if control.state != quorate_wal::ServerState::ShutDown {
        let reason = format!("the restored server is in the state \"{}\"", control.state);
        return Err(Error::Past { reason, hint: "Restore again." });
    }
    check_tablespaces(node)?;
    // The restored file has the settings of a server without a cluster.
    let own = node.data_dir.join(SETTINGS);
    let settings = match read(&own) {
        Err(e) if e.kind() != ErrorKind::NotFound => return Err(Error::io("read", &own)(e)),
        found => found.unwrap_or_default(),
    };
    replace(&restored.data_dir.join(SETTINGS), &settings, node.run_as.as_ref())?;
    remove(&restored.data_dir.join("backup_manifest"))?;
    replace_signal(&restored.data_dir, &restored)?;
    crate::datadir::wal_directory::place(node, &restored.data_dir)?;
    let dir = directory(node);
    replace(&dir.join(SEALED), control.timeline.to_string().as_bytes(), None)?;
    sync_dir(&dir)?;
    Ok(control.timeline)
}

/// Rejects a restored database with a tablespace in [`directory`], which is removed.
fn check_tablespaces(node: &ServerOptions) -> Result<(), Error> {
    let dir = directory(node);
    match tablespaces::links(&server(node).data_dir).into_iter().find(|at| at.starts_with(&dir)) {
        None => Ok(()),
        Some(place) => Err(Error::Past {
            reason: format!("the data directory has a tablespace in {}", place.display()),
            hint: "Quorate removes that directory afterwards: give the tablespace another place with --tablespace.",
        }),
    }
}

/// The timeline of the sealed database beside a node's own; `None` if there is none.
pub fn sealed(node: &ServerOptions) -> Option<TimelineId> {
    let text = read(&directory(node).join(SEALED)).ok()?;
    let timeline = String::from_utf8_lossy(&text).parse().ok().map(TimelineId)?;
    server(node).data_dir.exists().then_some(timeline)
}

/// Where a node keeps the database that a restore to this timeline has replaced.
pub fn former(node: &ServerOptions, timeline: TimelineId) -> PathBuf {
    with_suffix(&node.data_dir, &format!(".before-restore-{timeline}"))
}

/// Moves the stopped node's database to [`former`], and the sealed one into its place. Can be
/// repeated after a crash.
///
/// # Errors
/// [`Error::Past`] when the sealed database is gone, [`Error::Io`].
pub fn install(node: &ServerOptions, timeline: TimelineId) -> Result<(), Error> {
    let (dir, data) = (directory(node), &node.data_dir);
    if sealed(node) != Some(timeline) {
        return Err(Error::Past {
            reason: format!("{} no longer has the restored data", dir.display()),
            hint: "Run `quorate restore --replace` again, on this or another node.",
        });
    }
    if !is_empty(data)? {
        fs::rename(data, former(node, timeline)).map_err(Error::io("move away", data))?;
    }
    fs::rename(server(node).data_dir, data).map_err(Error::io("rename into", data))?;
    if let Some(parent) = data.parent() {
        sync_dir(parent)?;
    }
    remove_tree(&dir)
}

/// Whether a node's database is missing, or from before a restore to this timeline. Each server on
/// the restored history has the history file of this timeline or of a later one.
pub fn is_replaced(node: &ServerOptions, timeline: TimelineId) -> bool {
    match timelines::newest(&node.data_dir) {
        Ok(newest) => newest < timeline,
        // Data is never given up because a disk failed to answer.
        Err(_) => is_empty(&node.data_dir).unwrap_or(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::install::Install;

    #[test]
    fn an_installation_keeps_the_former_data_and_survives_a_crash_between_its_renames() {
        let dir = tempfile::tempdir().unwrap();
        let programs = Install::imagined();
        let node = recovery::home(programs, None, dir.path());
        let (restored, timeline) = (server(&node), TimelineId(12));
        for (options, history) in [(&node, "00000002.history"), (&restored, "0000000C.history")] {
            fs::create_dir_all(options.data_dir.join("pg_wal")).unwrap();
            fs::write(options.data_dir.join("pg_wal").join(history), "1\t0/400000\tx\n").unwrap();
        }
        assert!(is_replaced(&node, timeline));
        assert!(install(&node, timeline).is_err(), "it is not sealed");
        fs::write(directory(&node).join(SEALED), "12").unwrap();
        assert!(install(&node, TimelineId(13)).is_err(), "it is of another restore");
        fs::rename(&node.data_dir, former(&node, timeline)).unwrap();
        assert!(is_replaced(&node, timeline));
        install(&node, timeline).unwrap();
        assert!(!is_replaced(&node, timeline) && !directory(&node).exists());
        assert!(former(&node, timeline).join("pg_wal/00000002.history").exists());
    }
}
