//! Runs pgBackRest on the writer of a cluster, with Quorate's compression: zstd at level 1.

use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::cluster::Node;
use quorate_e2e::seaweed::SECRET;
use quorate_e2e::{local, postgres};

use super::until;

pub(super) struct PgBackRest {
    /// Its repository, its configuration and the servers that it restores.
    dir: PathBuf,
}

impl PgBackRest {
    pub(super) fn new(dir: PathBuf, writer: &Node) -> Result<Self> {
        std::fs::create_dir(&dir)?;
        chown(&dir, Some(writer.data_dir().metadata()?.uid()), None)?;
        let (home, data, socket) = (dir.display(), writer.data_dir(), writer.socket_dir());
        let config = format!(
            "[global]\nrepo1-path={home}/repo\nrepo1-retention-full=9\nlock-path={home}/lock\n\
             spool-path={home}/spool\nlog-level-file=off\ncompress-type=zst\ncompress-level=1\n\
             start-fast=y\n[db]\npg1-path={}\npg1-socket-path={}\npg1-user=postgres\n",
            data.display(),
            socket.display()
        );
        std::fs::write(dir.join("pgbackrest.conf"), config)?;
        Ok(Self { dir })
    }

    /// Moves the repository to the bucket `backups` of SeaweedFS at this port.
    pub(super) fn use_bucket(&self, port: u16) -> Result<()> {
        let file = self.dir.join("pgbackrest.conf");
        let bucket = format!(
            "repo1-type=s3\nrepo1-s3-bucket=backups\nrepo1-s3-endpoint=127.0.0.1\nrepo1-storage-port={port}\n\
             repo1-s3-uri-style=path\nrepo1-s3-region=us-east-1\nrepo1-s3-key=quorate-test\n\
             repo1-s3-key-secret={SECRET}\nrepo1-storage-verify-tls=n\nrepo1-bundle=y\n[db]"
        );
        Ok(std::fs::write(&file, std::fs::read_to_string(&file)?.replace("[db]", &bucket))?)
    }

    pub(super) fn version() -> Result<String> {
        let output = Command::new("pgbackrest").arg("version").output();
        let output =
            output.context("pgBackRest is missing: `cargo xtask bench backup` installs it")?;
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    fn options(&self) -> String {
        format!("--config={}/pgbackrest.conf --stanza=db", self.dir.display())
    }

    /// `archive_command`, which fails while [`Self::hold`] holds it.
    pub(super) fn archive_command(&self) -> String {
        let (dir, options) = (self.dir.display(), self.options());
        format!("test ! -f {dir}/held && pgbackrest {options} archive-push %p")
    }

    pub(super) fn hold(&self, held: bool) -> Result<()> {
        let file = self.dir.join("held");
        Ok(if held { std::fs::write(file, "") } else { std::fs::remove_file(file) }?)
    }

    /// Runs a command, and returns its duration.
    pub(super) fn run(&self, words: &str) -> Result<Duration> {
        let mut command = postgres::as_postgres(Path::new("pgbackrest"))?;
        command.args(self.options().split(' ')).args(words.split(' '));
        let began = Instant::now();
        let output = command.stdout(Stdio::piped()).stderr(Stdio::piped()).output()?;
        let printed =
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "pgbackrest {words}: {printed}");
        Ok(began.elapsed())
    }

    /// Restores the backup and replays all WAL, asynchronously with more than one process. Returns the
    /// two durations, and the restored server's answer to `sql`.
    pub(super) fn restore(&self, processes: u8, sql: &str) -> Result<(Duration, Duration, String)> {
        self.restore_for(processes, |socket| local::one(socket, sql))
    }

    /// The same, with any work on the restored server's socket.
    pub(super) fn restore_for<T>(
        &self,
        processes: u8,
        work: impl FnOnce(&Path) -> Result<T>,
    ) -> Result<(Duration, Duration, T)> {
        let data = self.dir.join("data");
        let place = format!("--pg1-path={} --process-max={processes}", data.display());
        let copied = self.run(&format!("{place} --archive-mode=off restore"))?;
        let asynchronous = if processes > 1 { "--archive-async" } else { "" };
        let settings = format!(
            "restore_command = 'pgbackrest {} {place} {asynchronous} archive-get %f \"%p\"'\n\
             archive_mode = off\nunix_socket_directories = '{}'\nsynchronous_standby_names = ''\n",
            self.options(),
            self.dir.display()
        );
        std::fs::write(data.join("postgresql.auto.conf"), settings)?;
        let began = Instant::now();
        pg_ctl(&data, &["start", "-t", "600"])?;
        let ended =
            || local::one(&self.dir, "SELECT pg_is_in_recovery()").is_ok_and(|is| is == "f");
        until("pgBackRest's restore has replayed its WAL", || Ok(ended()))?;
        let (replayed, answer) = (began.elapsed(), work(&self.dir)?);
        pg_ctl(&data, &["stop", "-m", "immediate"])?;
        std::fs::remove_dir_all(&data)?;
        Ok((copied, replayed, answer))
    }
}

pub(super) fn pg_ctl(data: &Path, args: &[&str]) -> Result<()> {
    let status = postgres::program("pg_ctl")?.args(args).arg("-D").arg(data).status()?;
    ensure!(status.success(), "pg_ctl {args:?} failed in {}", data.display());
    Ok(())
}
