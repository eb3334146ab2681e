//! Tests settings without starting a server, and without effect on one that runs.
//!
//! PostgreSQL's own program begins a start with these settings, in a directory without data. It
//! ends before it allocates memory or opens a socket. This finds errors that no check of a single
//! value finds, such as a missing library or values that contradict each other.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use tokio::sync::{Mutex, MutexGuard};

use crate::base::files::{private_dir, read, remove_tree, replace, with_suffix};
use crate::base::{Error, ServerOptions, tool};
use crate::datadir::conf;
use crate::datadir::conf::Settings;

const MAIN: &str = "postgresql.conf";

/// Files that a trial creates itself, or that belong to the running server.
const OWN: [&str; 7] = [
    "PG_VERSION",
    "pg_hba.conf",
    "pg_ident.conf",
    MAIN,
    "postmaster.opts",
    "postmaster.pid",
    "quorate.conf",
];

/// Prefixes of the lines that explain why the program does not start.
const REASONS: [&str; 5] = ["FATAL:  ", "LOG:  ", "DETAIL:  ", "HINT:  ", "postgres: "];

/// Trials share a directory, so only one runs at a time.
static ALONE: Mutex<()> = Mutex::const_new(());

/// A directory beside the server's, in which settings are tested. Dropping this removes the
/// directory.
#[derive(Debug)]
pub struct Trial {
    options: ServerOptions,
    /// The server's own directory.
    data: PathBuf,
    _alone: MutexGuard<'static, ()>,
}

impl Trial {
    /// Creates the directory.
    ///
    /// # Errors
    /// [`Error::Io`], for instance when the node has no data yet.
    pub async fn prepare(options: &ServerOptions) -> Result<Self, Error> {
        let alone = ALONE.lock().await;
        let dir = with_suffix(&options.data_dir, ".trial");
        remove_tree(&dir)?;
        private_dir(&dir, options.run_as.as_ref())?;
        let data = options.data_dir.clone();
        let options = ServerOptions { data_dir: dir, ..options.clone() };
        let trial = Self { options, data, _alone: alone };
        trial.copy("PG_VERSION")?;
        Ok(trial)
    }

    /// Checks whether PostgreSQL knows this setting and accepts this value. The settings in its
    /// files do not matter.
    ///
    /// # Errors
    /// [`Error::Setting`] with PostgreSQL's reason, [`Error::Io`].
    pub async fn judge(&self, name: &str, value: &str) -> Result<(), Error> {
        replace(&self.options.data_dir.join(MAIN), b"", self.options.run_as.as_ref())?;
        conf::judge(&self.options, name, value).await
    }

    /// Begins a start with all these settings. Returns the shared memory that the server would
    /// need, in bytes.
    ///
    /// # Errors
    /// [`Error::Tool`] with PostgreSQL's reason when it cannot start with these settings,
    /// [`Error::Setting`], [`Error::Io`].
    pub async fn start(&self, settings: &Settings) -> Result<u64, Error> {
        let dir = &self.options.data_dir;
        // Citus makes a directory in `base` when it is loaded.
        for name in ["global", "base"] {
            private_dir(&dir.join(name), self.options.run_as.as_ref())?;
        }
        for name in [MAIN, "global/pg_control"] {
            self.copy(name)?;
        }
        self.link_files()?;
        conf::write(&self.options, settings)?;
        let mut command = tool::command(&self.options, "postgres");
        command.arg("-D").arg(dir).args(["-C", "shared_memory_size"]).current_dir(dir);
        command.args(conf::IN_ENGLISH);
        let (mut megabytes, mut why) = (None, Vec::new());
        let outcome = tool::run(command, None, |line| {
            megabytes = line.parse::<u64>().ok().or(megabytes);
            let reason = |mark: &&str| Some(line.split_once(*mark)?.1.to_owned());
            why.extend(REASONS.iter().find_map(reason));
        })
        .await?;
        match megabytes.filter(|_| outcome.status.success()) {
            Some(megabytes) => Ok(megabytes * 1024 * 1024),
            None if why.is_empty() => outcome.success("postgres").map(|_| 0),
            None => {
                let status = outcome.status.to_string();
                Err(Error::Tool { tool: "postgres", status, output: why.join("; ") })
            }
        }
    }

    fn copy(&self, name: &str) -> Result<(), Error> {
        let from = self.data.join(name);
        let content = read(&from).map_err(Error::io("read", &from))?;
        let owner = self.options.run_as.as_ref();
        replace(&self.options.data_dir.join(name), &content, owner).map(drop)
    }

    /// Links the server's files, because settings may refer to them, such as certificates. `ALTER
    /// SYSTEM` also writes its file there.
    fn link_files(&self) -> Result<(), Error> {
        let data = &self.data;
        for entry in fs::read_dir(data).map_err(Error::io("read", data))?.flatten() {
            let is_file = entry.file_type().is_ok_and(|kind| kind.is_file());
            let name = entry.file_name();
            let link = self.options.data_dir.join(&name);
            if is_file && !OWN.iter().any(|own| name == *own) && !link.exists() {
                symlink(entry.path(), &link).map_err(Error::io("make", &link))?;
            }
        }
        Ok(())
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        let _ = remove_tree(&self.options.data_dir);
    }
}
