//! PostgreSQL's programs, with a chosen time added to each flush.
//!
//! Quorate gives PostgreSQL a clean environment, so a script in place of `postgres` loads the library.
//! The nodes load it too, because they flush their tails.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_e2e::postgres;
use tempfile::TempDir;

const SOURCE: &str = include_str!("slow_flush.c");
const LIBRARY: &str = "slow_flush.so";

/// The programs. Dropping this removes them.
#[derive(Debug)]
pub(crate) struct SlowFlush {
    dir: TempDir,
    delay: File,
}

impl SlowFlush {
    /// Wraps the programs in `real`. They begin without a delay.
    pub(crate) fn wrap(real: &Path) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("quorate-slow-flush-").tempdir()?;
        let [source, library, delay] =
            ["slow_flush.c", LIBRARY, "delay"].map(|name| dir.path().join(name));
        fs::write(&source, SOURCE)?;
        fs::write(&delay, 0_u32.to_ne_bytes())?;
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-O1", "-Wall", "-Werror"]);
        compiler.arg(format!("-DDELAY_FILE=\"{}\"", delay.display()));
        let status =
            compiler.arg("-o").arg(&library).arg(source).status().context("cannot run cc")?;
        ensure!(status.success(), "cc ended with {status}");
        for path in [dir.path(), &library, &delay] {
            fs::set_permissions(path, Permissions::from_mode(0o755))?;
        }
        let script = format!("LD_PRELOAD='{}' exec \"$real\" \"$@\"", library.display());
        let wrapped = Self { dir, delay: File::options().write(true).open(delay)? };
        postgres::replace_program(&wrapped.bin_dir(), real, "postgres", &script)?;
        Ok(wrapped)
    }

    /// The directory of the programs.
    pub(crate) fn bin_dir(&self) -> PathBuf {
        self.dir.path().join("bin")
    }

    /// The variable that makes another program's flushes as slow.
    pub(crate) fn preload(&self) -> (&'static str, String) {
        ("LD_PRELOAD", self.dir.path().join(LIBRARY).display().to_string())
    }

    /// Changes the delay of all running servers.
    pub(crate) fn set(&self, delay: Duration) -> Result<()> {
        let micros = u32::try_from(delay.as_micros())?;
        Ok(self.delay.write_all_at(&micros.to_ne_bytes(), 0)?)
    }

    /// Fails unless the server of this data directory has loaded the library.
    pub(crate) fn check_reaches(data: &Path) -> Result<()> {
        let lock = fs::read_to_string(data.join("postmaster.pid"))?;
        Self::check_loaded(lock.lines().next().unwrap_or_default().parse()?)
    }

    /// Fails unless this process has loaded the library.
    pub(crate) fn check_loaded(pid: i32) -> Result<()> {
        let maps = fs::read_to_string(format!("/proc/{pid}/maps"))?;
        ensure!(maps.contains(LIBRARY), "the process {pid} flushes at full speed");
        Ok(())
    }
}
