//! PostgreSQL's programs, with flushes that are slow or fail.
//!
//! Quorate gives PostgreSQL a clean environment, so a script in place of `postgres` loads the library.
//! The nodes load it too, because they flush their tails.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::postgres;

const SOURCE: &str = include_str!("flushes.c");
const LIBRARY: &str = "flushes.so";
/// The size of the library's `struct control`, and the offsets of its fields.
const CONTROL_BYTES: usize = 4096;
const DELAY_AT: u64 = 0;
const FAILURE_AT: u64 = 4;
const WAL_DELAY_AT: u64 = 8;
const FAILING_AT: u64 = 12;

/// The programs. Dropping this removes them.
#[derive(Debug)]
pub struct Flushes {
    dir: TempDir,
    control: File,
}

impl Flushes {
    /// Wraps the programs in `real`. They begin without a delay.
    pub fn wrap(real: &Path) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("quorate-flushes-").tempdir()?;
        let [source, library, control] =
            ["flushes.c", LIBRARY, "control"].map(|name| dir.path().join(name));
        fs::write(&source, SOURCE)?;
        fs::write(&control, [0; CONTROL_BYTES])?;
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-O1", "-Wall", "-Werror"]);
        compiler.arg(format!("-DCONTROL_FILE=\"{}\"", control.display()));
        compiler.arg(format!("-DCONTROL_BYTES={CONTROL_BYTES}"));
        let status =
            compiler.arg("-o").arg(&library).arg(source).status().context("cannot run cc")?;
        ensure!(status.success(), "cc ended with {status}");
        for path in [dir.path(), &library, &control] {
            fs::set_permissions(path, Permissions::from_mode(0o755))?;
        }
        let script = format!("LD_PRELOAD='{}' exec \"$real\" \"$@\"", library.display());
        let wrapped = Self { dir, control: File::options().write(true).open(control)? };
        postgres::replace_program(&wrapped.bin_dir(), real, "postgres", &script)?;
        Ok(wrapped)
    }

    /// The directory of the programs.
    pub fn bin_dir(&self) -> PathBuf {
        self.dir.path().join("bin")
    }

    /// The variable that does the same to another program's flushes.
    pub fn preload(&self) -> (&'static str, String) {
        ("LD_PRELOAD", self.dir.path().join(LIBRARY).display().to_string())
    }

    /// Changes the delay of all running servers.
    pub fn set_delay(&self, delay: Duration) -> Result<()> {
        self.set_time(DELAY_AT, delay)
    }

    /// Delays only the flushes of WAL and of the control file. After a crash, PostgreSQL flushes a
    /// thousand unchanged files, for which even a slow disk has nothing to write.
    pub fn set_wal_delay(&self, delay: Duration) -> Result<()> {
        self.set_time(WAL_DELAY_AT, delay)
    }

    /// Each flush of a file with this in its path takes `after`, which is not zero, and then fails.
    pub fn fail(&self, path: &str, after: Duration) -> Result<()> {
        self.control.write_all_at(format!("{path}\0").as_bytes(), FAILING_AT)?;
        self.set_time(FAILURE_AT, after)
    }

    /// Flushes that begin from now on succeed.
    pub fn repair(&self) -> Result<()> {
        self.set_time(FAILURE_AT, Duration::ZERO)
    }

    fn set_time(&self, field: u64, time: Duration) -> Result<()> {
        let micros = u32::try_from(time.as_micros())?;
        Ok(self.control.write_all_at(&micros.to_ne_bytes(), field)?)
    }

    /// Fails unless the server of this data directory has loaded the library.
    pub fn check_reaches(data: &Path) -> Result<()> {
        let lock = fs::read_to_string(data.join("postmaster.pid"))?;
        Self::check_loaded(lock.lines().next().unwrap_or_default().parse()?)
    }

    /// Fails unless this process has loaded the library.
    pub fn check_loaded(pid: i32) -> Result<()> {
        let maps = fs::read_to_string(format!("/proc/{pid}/maps"))?;
        ensure!(maps.contains(LIBRARY), "the process {pid} flushes at full speed");
        Ok(())
    }
}
