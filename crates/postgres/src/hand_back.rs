//! Turns a data directory of Quorate into one of an ordinary PostgreSQL server.

use std::fs;

use crate::disk_reserve::release_reserve;
use crate::files::{remove, replace, sync_dir};
use crate::{Error, ServerOptions};

/// The new `pg_hba.conf`: the server's own user logs in by the socket without a password, everybody
/// else needs one.
const ACCESS: &str = "local all postgres peer map=quorate_owner\n\
                      local all all scram-sha-256\n\
                      host all all 127.0.0.1/32 scram-sha-256\n\
                      host all all ::1/128 scram-sha-256\n";

/// Removes Quorate's files and settings from the directory of a stopped server. Quorate's role and
/// schema remain. The next start is that of an ordinary writer, not of a standby. Can be repeated.
///
/// # Errors
/// [`Error::Io`].
pub fn release(options: &ServerOptions) -> Result<(), Error> {
    let dir = &options.data_dir;
    let owner = options.run_as.as_ref();
    let main = dir.join("postgresql.conf");
    let text = fs::read_to_string(&main).map_err(Error::io("read", &main))?;
    let kept: Vec<&str> = text.lines().filter(|l| l.trim() != "include 'quorate.conf'").collect();
    replace(&main, (kept.join("\n") + "\n").as_bytes(), owner)?;
    remove(&dir.join("quorate.conf"))?;
    crate::timelines::drop_dangling(dir)?;
    remove(&dir.join("standby.signal"))?;
    remove(&dir.join("recovery.signal"))?;
    release_reserve(options)?;
    // Without `wal_log_hints`, pages change that no WAL names.
    crate::transfer::forget_bookmarks(options)?;
    // Nobody would advance the anchor, so its WAL would fill the disk.
    crate::anchor::remove(options)?;
    let user = match owner {
        Some(user) => user.name.clone(),
        None => crate::User::current()?.name,
    };
    replace(&dir.join("pg_hba.conf"), ACCESS.as_bytes(), owner)?;
    let ident = format!("quorate_owner {user} postgres\n");
    replace(&dir.join("pg_ident.conf"), ident.as_bytes(), owner)?;
    sync_dir(dir)
}
