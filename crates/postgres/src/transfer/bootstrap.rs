//! Creates the first data directory of a cluster with `initdb`, and in it the role and table that
//! Quorate needs.

use std::path::{Path, PathBuf};

use crate::base::files::{private_dir, remove, replace};
use crate::base::staging::Staging;
use crate::base::{Error, ServerOptions, tool};
use crate::datadir::conf;
use crate::datadir::conf::Settings;
use crate::datadir::contents::{Directory, examine, replace_signal};
use crate::sql::rights::{ENTRY, RIGHTS};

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
    crate::datadir::wal_directory::place(options, &made.join(""))?;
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
        crate::base::SUPERUSER,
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
    command.args(
        crate::datadir::beside::SPARE_MEMORY.map(|(name, value)| format!("--{name}={value}")),
    );
    command.args(["--synchronous_commit=local", "--default_transaction_read_only=off"]);
    command.args(["-c", "exit_on_error=on", "-c", "search_path=pg_catalog", "postgres"]);
    command.current_dir(dir);
    let unlogged = crate::sql::statement_log::set();
    let script = [&ENTRY[..], &RIGHTS, &[unlogged.as_str()]].concat().join("\n") + "\n";
    let outcome = tool::run(command, Some(script), |_| {}).await?;
    outcome.success("postgres --single")?;
    Ok(())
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
