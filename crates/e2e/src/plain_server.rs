//! A PostgreSQL server without Quorate. It has only a Unix socket, unless its settings add an address.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use anyhow::{Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::{limits, postgres};

const LOG_FILE: &str = "server.log";

/// The server. Dropping it stops it at once.
#[derive(Debug)]
pub struct PlainServer {
    bin: PathBuf,
    dir: PathBuf,
    port: String,
    postmaster: Child,
}

impl PlainServer {
    /// Creates `dir`, with the socket and `data` in it. Every role logs in without a password.
    pub fn start(bin: &Path, dir: &Path, initdb: &[String], settings: &[String]) -> Result<Self> {
        let data = data_in(dir)?;
        let mut create = postgres::as_postgres(&bin.join("initdb"))?;
        let status = create
            .args(["-N", "-A", "trust", "-U", "postgres"])
            .args(initdb)
            .arg(&data)
            .status()?;
        ensure!(status.success(), "initdb in {} ended with {status}", dir.display());
        Self::run(bin, dir, settings)
    }

    /// Creates `dir` with a standby of this server. The settings must have `primary_conninfo`.
    pub fn standby(&self, dir: &Path, settings: &[String]) -> Result<Self> {
        let mut copy = self.client("pg_basebackup")?;
        let status = copy.args(["-N", "-R", "-c", "fast", "-D"]).arg(data_in(dir)?).status()?;
        ensure!(status.success(), "pg_basebackup into {} ended with {status}", dir.display());
        Self::run(&self.bin, dir, settings)
    }

    fn run(bin: &Path, dir: &Path, settings: &[String]) -> Result<Self> {
        let mut server = postgres::as_postgres(&bin.join("postgres"))?;
        server.args(["-h", "", "-D"]).arg(dir.join("data")).arg("-k").arg(dir);
        server.args(settings.iter().map(|setting| format!("--{setting}")));
        server.stderr(fs::File::create(dir.join(LOG_FILE))?);
        let port = settings.iter().find_map(|setting| setting.strip_prefix("port="));
        let (port, postmaster) = (port.unwrap_or("5432").to_owned(), server.spawn()?);
        let server = Self { bin: bin.to_owned(), dir: dir.to_owned(), port, postmaster };
        let deadline = Instant::now() + limits::RECOVER;
        while !server.client("pg_isready")?.status()?.success() {
            ensure!(Instant::now() < deadline, "the server in {} does not start", dir.display());
            std::thread::sleep(limits::POLL);
        }
        Ok(server)
    }

    /// Lets it run until somebody else stops it, as a take-over does. Returns its data directory.
    pub fn leave_running(mut self) -> PathBuf {
        let data = self.dir.join("data");
        std::thread::spawn(move || self.postmaster.wait());
        data
    }

    /// The directory of its socket.
    pub fn socket_dir(&self) -> &Path {
        &self.dir
    }

    /// Its log file.
    pub fn log_file(&self) -> PathBuf {
        self.dir.join(LOG_FILE)
    }

    /// One of PostgreSQL's client programs, as the superuser of this server.
    pub fn client(&self, program: &str) -> Result<Command> {
        let mut command = postgres::as_postgres(&self.bin.join(program))?;
        command.env("PGHOST", &self.dir).env("PGPORT", &self.port).env("PGUSER", "postgres");
        Ok(command)
    }

    /// Runs each statement as a transaction of its own. Returns the rows as `psql -At` prints them.
    pub fn sql(&self, statements: &[&str]) -> Result<String> {
        let mut psql = self.client("psql")?;
        psql.args(["-XAtq", "-v", "ON_ERROR_STOP=1"])
            .args(statements.iter().flat_map(|sql| ["-c", sql]));
        let output = psql.stdout(Stdio::piped()).stderr(Stdio::piped()).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }
}

/// Creates a directory that PostgreSQL's user may write to. Returns the place for the data there.
fn data_in(dir: &Path) -> Result<PathBuf> {
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, fs::Permissions::from_mode(0o777))?;
    Ok(dir.join("data"))
}

impl Drop for PlainServer {
    fn drop(&mut self) {
        if matches!(self.postmaster.try_wait(), Ok(None)) {
            let _ = kill_process(Pid::from_child(&self.postmaster), Signal::QUIT);
        }
        let _ = self.postmaster.wait();
    }
}
