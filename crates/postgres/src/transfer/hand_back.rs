//! Turns a data directory of Quorate into one of an ordinary PostgreSQL server.

use std::collections::BTreeMap;
use std::fs;

use crate::base::files::{remove, replace, sync_dir};
use crate::base::{Error, ServerOptions};
use crate::datadir::conf;
use crate::datadir::disk_reserve::release_reserve;

/// The new `pg_hba.conf`: the server's own user logs in by the socket without a password, everybody
/// else needs one.
const ACCESS: &str = "local all postgres peer map=quorate_owner\n\
                      local all all scram-sha-256\n\
                      host all all 127.0.0.1/32 scram-sha-256\n\
                      host all all ::1/128 scram-sha-256\n";

/// The cluster's writer goes on with WAL files of the same names.
const NO_ARCHIVING: &str = "archive_mode = off # the cluster still uses this archive_command\n";

/// Removes Quorate's files from the directory of a stopped server, and moves the cluster's `parameters`
/// into `postgresql.conf`. Quorate's role and schema remain. The next start is that of an ordinary
/// writer, even if the server `was_standby`. Can be repeated.
///
/// # Errors
/// [`Error::Io`].
pub fn release(
    options: &ServerOptions,
    parameters: &BTreeMap<String, String>,
    was_standby: bool,
) -> Result<(), Error> {
    let dir = &options.data_dir;
    let owner = options.run_as.as_ref();
    let main = dir.join("postgresql.conf");
    let text = fs::read_to_string(&main).map_err(Error::io("read", &main))?;
    let is_include = |line: &str| line.trim() == conf::INCLUDE;
    if text.lines().any(is_include) {
        let kept: Vec<&str> = text.lines().filter(|line| !is_include(line)).collect();
        let mut text = kept.join("\n") + "\n\n# The settings of the former Quorate cluster.\n";
        text += &conf::lasting(dir, parameters)?;
        if was_standby && parameters.keys().any(|name| name.eq_ignore_ascii_case("archive_mode")) {
            text += NO_ARCHIVING;
        }
        replace(&main, text.as_bytes(), owner)?;
    }
    remove(&dir.join("quorate.conf"))?;
    crate::wal::timelines::drop_dangling(dir)?;
    remove(&dir.join("standby.signal"))?;
    remove(&dir.join("recovery.signal"))?;
    release_reserve(options)?;
    // Without `wal_log_hints`, pages change that no WAL names.
    crate::transfer::forget_bookmarks(options)?;
    // Nobody would advance the anchor, so its WAL would fill the disk.
    crate::sql::anchor::remove(options)?;
    let user = match owner {
        Some(user) => user.name.clone(),
        None => crate::base::User::current()?.name,
    };
    replace(&dir.join("pg_hba.conf"), ACCESS.as_bytes(), owner)?;
    let ident = format!("quorate_owner {user} postgres\n");
    replace(&dir.join("pg_ident.conf"), ident.as_bytes(), owner)?;
    sync_dir(dir)
}
