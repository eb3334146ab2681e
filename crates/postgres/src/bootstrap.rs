//! Creates the first data directory of a cluster with `initdb`, and in it the role and table that
//! Quorate needs.

use std::fs;
use std::path::{Path, PathBuf};

use crate::files::{private_dir, remove, replace, sync_dir};
use crate::staging::{Staging, is_empty};
use crate::{Error, ServerOptions, Settings, conf, tool};

/// Choices that hold for the whole cluster and cannot change later.
#[derive(Clone)]
pub struct BootstrapOptions {
    /// Password of the superuser `postgres`.
    pub superuser_password: String,
    /// Locale of the databases.
    pub locale: String,
    /// Megabytes of one WAL segment: a power of two from 1 to 1024.
    pub wal_segment_megabytes: u32,
    /// Whether pages carry checksums.
    pub data_checksums: bool,
}

/// The content of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Directory {
    /// Nothing: Quorate can create or clone a database here.
    Empty,
    /// A data directory of this major version.
    Present,
}

/// Keeps users' event triggers from rejecting or recording the following statements.
pub(crate) const WITHOUT_TRIGGERS: &str = "SET session_replication_role = replica";

/// Statements that let Quorate's role log in. A superuser can run them again at any time. Each must
/// be one line: PostgreSQL's single-user mode reads a line as a statement.
pub(crate) const ENTRY: [&str; 4] = [
    "DO $$ BEGIN IF to_regrole('quorate') IS NULL THEN CREATE ROLE quorate; END IF; END $$",
    "ALTER ROLE quorate LOGIN REPLICATION CONNECTION LIMIT -1",
    // From version 17 on, users' login triggers would run, also on standbys.
    "DO $$ BEGIN IF current_setting('event_triggers', true) IS NOT NULL THEN \
     ALTER ROLE quorate SET event_triggers = off; END IF; END $$",
    // This must hold even if the database is closed to others.
    "GRANT CONNECT ON DATABASE postgres TO quorate",
];

/// Statements that give the role its rights in the database `postgres`, under the same conditions.
pub(crate) const RIGHTS: [&str; 11] = [
    "GRANT pg_monitor, pg_signal_backend, pg_checkpoint TO quorate",
    // The gateway checks passwords against the verifiers that PostgreSQL stores.
    "GRANT SELECT (rolname, rolpassword, rolcanlogin, rolvaliduntil, rolsuper) ON pg_catalog.pg_authid \
     TO quorate",
    "GRANT EXECUTE ON FUNCTION pg_promote(boolean, integer), pg_wal_replay_pause(), \
     pg_wal_replay_resume(), pg_switch_wal() TO quorate",
    // `pg_rewind` reads its source with these functions.
    "GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), \
     pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean) TO quorate",
    // From version 16 on.
    "DO $$ BEGIN IF to_regprocedure('pg_catalog.pg_log_standby_snapshot()') IS NOT NULL THEN \
     GRANT EXECUTE ON FUNCTION pg_log_standby_snapshot() TO quorate; END IF; END $$",
    "DO $$ BEGIN IF to_regrole('pg_use_reserved_connections') IS NOT NULL THEN \
     GRANT pg_use_reserved_connections TO quorate; END IF; END $$",
    "CREATE SCHEMA IF NOT EXISTS quorate AUTHORIZATION quorate",
    // A restore with `--no-owner` gives the schema to another role.
    "DO $$ BEGIN IF NOT has_schema_privilege('quorate', 'quorate', 'USAGE') THEN \
     GRANT USAGE ON SCHEMA quorate TO quorate; END IF; END $$",
    "CREATE TABLE IF NOT EXISTS quorate.term (term bigint NOT NULL, timeline int NOT NULL, \
     node text NOT NULL, at timestamptz NOT NULL, anchor text)",
    "CREATE UNIQUE INDEX IF NOT EXISTS term_has_one_row ON quorate.term ((true))",
    "ALTER TABLE quorate.term OWNER TO quorate",
];

impl Default for BootstrapOptions {
    fn default() -> Self {
        Self {
            superuser_password: String::new(),
            locale: "C.UTF-8".to_owned(),
            wal_segment_megabytes: 4,
            data_checksums: true,
        }
    }
}

impl std::fmt::Debug for BootstrapOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BootstrapOptions").field("locale", &self.locale).finish_non_exhaustive()
    }
}

/// Examines the content of the data directory.
///
/// # Errors
/// [`Error::Foreign`] for a database that Quorate did not create, [`Error::OtherMajor`],
/// [`Error::Directory`] for other files, [`Error::Io`].
pub fn examine(options: &ServerOptions) -> Result<Directory, Error> {
    let dir = &options.data_dir;
    let foreign = |reason: String| Err(Error::Directory { path: dir.clone(), reason });
    match fs::read_to_string(dir.join("PG_VERSION")) {
        Ok(version) if !is_ours(dir) => {
            let what = format!("data of PostgreSQL {} that Quorate did not create", version.trim());
            Err(Error::Foreign { path: dir.clone(), what })
        }
        Ok(version) if version.trim() == options.install.major().to_string() => {
            Ok(Directory::Present)
        }
        Ok(version) => Err(Error::other_major(dir, &version, &options.install)),
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            Err(Error::io("read", &dir.join("PG_VERSION"))(e))
        }
        Err(_) if is_empty(dir)? => Ok(Directory::Empty),
        Err(_) => foreign("has files, but no file PG_VERSION".to_owned()),
    }
}

/// Whether Quorate created a data directory. Each such directory gets Quorate's settings before it
/// is renamed into place.
pub fn is_ours(dir: &Path) -> bool {
    conf::is_written(dir)
}

/// Creates the data directory, with Quorate's role and table. The directory is built beside its
/// place and then renamed, so it is never incomplete. An interrupted attempt starts over.
///
/// # Errors
/// [`Error::Directory`] when the data directory is not empty, [`Error::Tool`], [`Error::Io`].
pub async fn bootstrap(
    options: &ServerOptions,
    chosen: &BootstrapOptions,
    settings: &Settings,
) -> Result<(), Error> {
    options.check()?;
    if examine(options)? == Directory::Present {
        let reason = "is a PostgreSQL data directory already".to_owned();
        return Err(Error::Directory { path: options.data_dir.clone(), reason });
    }
    if chosen.superuser_password.is_empty() || chosen.superuser_password.contains(['\n', '\r']) {
        let reason = "must be one line, and not empty".to_owned();
        return Err(Error::Setting { name: "superuser password".to_owned(), reason });
    }
    let owner = options.run_as.as_ref();
    let staging = Staging::begin(&options.data_dir, "bootstrapping", owner)?;
    if staging.restarted {
        tracing::info!("an earlier creation of the data directory did not finish; starting over");
    }
    private_dir(&options.run_dir, owner)?;
    let password = PasswordFile::write(options, &chosen.superuser_password)?;
    initdb(options, chosen, &staging.path(), &password.0).await?;
    drop(password);
    set_up(options, &staging.path()).await?;
    let made = staging.open()?;
    conf::write_into(&made.join(""), options, settings)?;
    replace_signal(&made.join(""), options)?;
    crate::wal_directory::place(options, &made.join(""))?;
    staging.install()?;
    tracing::info!(data_dir = %options.data_dir.display(), "data directory created");
    Ok(())
}

async fn initdb(
    options: &ServerOptions,
    chosen: &BootstrapOptions,
    dir: &Path,
    password: &Path,
) -> Result<(), Error> {
    let mut command = tool::command(options, "initdb");
    command.arg("-D").arg(dir).arg("--pwfile").arg(password);
    command.args([
        "-U",
        crate::SUPERUSER,
        "-E",
        "UTF8",
        "--no-instructions",
        "-A",
        "scram-sha-256",
    ]);
    command.arg(format!("--locale={}", chosen.locale));
    command.arg(format!("--wal-segsize={}", chosen.wal_segment_megabytes));
    if chosen.data_checksums {
        command.arg("--data-checksums");
    } else if options.install.major() >= 18 {
        command.arg("--no-data-checksums");
    }
    command.current_dir(dir);
    tool::run(command, None, |line| tracing::debug!(line, "initdb")).await?.success("initdb")?;
    Ok(())
}

/// Grants on functions apply to one database: Quorate connects to `postgres`.
pub(crate) async fn set_up(options: &ServerOptions, dir: &Path) -> Result<(), Error> {
    let mut command = tool::command(options, "postgres");
    command.arg("--single").arg("-D").arg(dir);
    // An upgraded directory has the cluster's settings.
    command.args(crate::SPARE_MEMORY.map(|(name, value)| format!("--{name}={value}")));
    command.args(["--synchronous_commit=local", "--default_transaction_read_only=off"]);
    command.args(["-c", "exit_on_error=on", "-c", "search_path=pg_catalog", "postgres"]);
    command.current_dir(dir);
    let unlogged = crate::sql::statement_log::set();
    let script = [&ENTRY[..], &RIGHTS, &[unlogged.as_str()]].concat().join("\n") + "\n";
    let outcome = tool::run(command, Some(script), |_| {}).await?;
    outcome.success("postgres --single")?;
    Ok(())
}

/// Marks the data as a standby's: every server starts as a standby, even the first one.
pub(crate) fn replace_signal(dir: &Path, options: &ServerOptions) -> Result<(), Error> {
    replace(&dir.join("standby.signal"), b"", options.run_as.as_ref())?;
    sync_dir(dir)
}

/// The superuser's password for `initdb`. Dropping this removes the file, however the bootstrap
/// ends.
struct PasswordFile(PathBuf);

impl PasswordFile {
    fn write(options: &ServerOptions, password: &str) -> Result<Self, Error> {
        let path = options.run_dir.join("initdb.password");
        replace(&path, format!("{password}\n").as_bytes(), options.run_as.as_ref())?;
        Ok(Self(path))
    }
}

impl Drop for PasswordFile {
    fn drop(&mut self) {
        if let Err(err) = remove(&self.0) {
            tracing::error!(
                error = %err,
                "cannot remove the file with the superuser's password: remove the file yourself"
            );
        }
    }
}
