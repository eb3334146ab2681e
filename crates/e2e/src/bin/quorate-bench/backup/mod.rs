//! Measures the archive, a backup and a restore. pgBackRest does the same with the same database and
//! the same WAL, and both restored servers must have the writer's data.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::binary::Binary;
use quorate_e2e::cluster::Node;
use quorate_e2e::{Cluster, local, postgres, workload};
use rustix::process::Pid;
use serde_json::Value;

use crate::Build;
use crate::gateway::meter;
use crate::table::{markdown, median, seconds};
use load::{Samples, archived, percentile, pgbench, wal_end};
use pgbackrest::{PgBackRest, pg_ctl};

pub(crate) mod bucket;
mod load;
pub(crate) mod one_table;
mod pgbackrest;

/// Longest wait for one step.
const STEP_MAX: Duration = Duration::from_secs(900);
/// Interval between two checks of a condition.
const LOOK: Duration = Duration::from_millis(20);
/// Pairs of runs without and with the archive. They are short and many, because the machine's speed
/// drifts by more than the archive costs.
const ROUNDS: usize = 20;
/// Backups and restores with each tool.
const REPEATS: usize = 3;
/// The data that a restored server must have.
const CONTENT: &str =
    "SELECT (SELECT count(*) FROM public.filler) || ' ' || sum(delta) FROM public.pgbench_history";

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    build: Build,
    /// pgbench's scale: 135 makes 2 GB.
    #[arg(long, default_value_t = 135)]
    scale: u32,
    /// Megabytes of WAL to archive and to replay.
    #[arg(long, default_value_t = 500)]
    wal_mb: u64,
    /// Seconds of each run of pgbench.
    #[arg(long, default_value_t = 6)]
    seconds: u64,
    /// A directory on a disk with room for ten times the database.
    #[arg(long, default_value = "/var/tmp")]
    below: PathBuf,
}

/// Two nodes, and both tools' archives.
struct Rig {
    cluster: Cluster,
    binary: Binary,
    theirs: PgBackRest,
    /// `archive.to`.
    to: PathBuf,
    /// Rows of the result: the step, Quorate's figure and pgBackRest's.
    rows: Vec<Vec<String>>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let (version, binary) = (PgBackRest::version()?, options.build.binary()?);
    let mut builder = Cluster::of(2).binary(binary.clone()).below(&options.below);
    if let Some(bin) = &options.build.bin_dir {
        builder = builder.postgres_bin("n1", bin).postgres_bin("n2", bin);
    }
    let cluster = builder.start()?;
    let to = cluster.dir().join("archive");
    std::fs::create_dir(&to)?;
    let theirs = PgBackRest::new(cluster.dir().join("pgbackrest"), cluster.node("n1")?)?;
    let mut rig = Rig { cluster, binary, theirs, to, rows: Vec::new() };
    rig.fill(options.scale)?;
    rig.under_load(options.seconds)?;
    rig.back_up()?;
    rig.catch_up(options.wal_mb)?;
    rig.restore()?;
    rig.replace()?;
    println!("{}", markdown(&["step", "Quorate", &version], &rig.rows));
    Ok(())
}

/// Waits for a condition.
fn until(what: &str, mut is_so: impl FnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !is_so()? {
        ensure!(began.elapsed() < STEP_MAX, "waited in vain until {what}");
        std::thread::sleep(LOOK);
    }
    Ok(())
}

/// Writes what the step before has left in memory, so that the next step does not pay for it.
fn settle() -> Result<()> {
    ensure!(Command::new("sync").status()?.success(), "sync failed");
    Ok(())
}

impl Rig {
    fn writer(&self) -> Result<&Node> {
        self.cluster.node("n1")
    }

    fn row(&mut self, step: impl Into<String>, ours: String, theirs: String) {
        let row = vec![step.into(), ours, theirs];
        eprintln!("{}", row.join(": "));
        self.rows.push(row);
    }

    /// Switches each tool's archiving on or off.
    fn archive(&self, ours: bool, theirs: bool) -> Result<()> {
        let command = if theirs { self.theirs.archive_command() } else { "true".to_owned() };
        let mut document = format!(
            "suspect_after_ms = 30000\n[postgresql]\narchive_mode = 'on'\narchive_command = '{command}'\n\
             [backup]\ndrill = 'never'\n"
        );
        if ours {
            document += &format!("[archive]\nto = '{}'\n", self.to.display());
        }
        self.cluster.apply("n1", &document).map(drop)
    }

    /// The cluster's folder in Quorate's archive.
    fn folder(&self) -> PathBuf {
        let first = self.to.read_dir().into_iter().flatten().flatten().next();
        first.map_or_else(|| self.to.clone(), |entry| entry.path())
    }

    fn wait_archived(&self) -> Result<()> {
        let end = wal_end(&self.writer()?.socket_dir())?;
        until("Quorate has archived all WAL", || Ok(archived(&self.folder()) >= end))
    }

    fn fill(&self, scale: u32) -> Result<()> {
        eprintln!("filling the database");
        self.archive(false, false)?;
        self.cluster.command_until_done("n1", &["restart", "--rolling"])?;
        if self.cluster.wait_healthy()?.serving() != Some("n1") {
            self.cluster.command_until_done("n1", &["switchover", "--to", "n1"])?;
        }
        let socket = self.writer()?.socket_dir();
        let filled = pgbench(&socket, &["-i", "-q", "-s", &scale.to_string()])?.status()?;
        ensure!(filled.success(), "pgbench -i failed");
        let sql = "CREATE TABLE filler (n int, digits text); \
                   GRANT ALL ON filler, pgbench_history TO PUBLIC; CHECKPOINT";
        let mut psql = postgres::program("psql")?;
        ensure!(psql.args(["-U", "postgres", "-c", sql, "-h"]).arg(&socket).status()?.success());
        self.cluster.wait_healthy_within(STEP_MAX)?;
        settle()
    }

    fn under_load(&mut self, seconds_each: u64) -> Result<()> {
        let (socket, logs) = (self.writer()?.socket_dir(), self.cluster.dir().join("pgbackrest"));
        let (mut without, mut with) = (Samples::default(), Samples::default());
        // Fills the caches.
        Samples::default().add(&socket, &self.folder(), (&logs, seconds_each))?;
        for round in 0..ROUNDS {
            // The order alternates, so that a drift favours neither side.
            for is_on in [round % 2 == 0, round % 2 == 1] {
                self.archive(is_on, false)?;
                if is_on {
                    self.wait_archived()?;
                }
                settle()?;
                let samples = if is_on { &mut with } else { &mut without };
                samples.add(&socket, &self.folder(), (&logs, seconds_each))?;
            }
        }
        let lag = seconds(percentile(&with.lags, 99));
        self.row("age of the oldest WAL not archived, 99 %", lag, "–".to_owned());
        for percent in [50, 99] {
            let ms =
                |samples: &Samples| percentile(&samples.latencies, percent).as_secs_f64() * 1e3;
            let figure = format!("{:.2} ms, without the archive {:.2} ms", ms(&with), ms(&without));
            self.row(format!("duration of a transaction, {percent} %"), figure, "–".to_owned());
        }
        Ok(())
    }

    fn back_up(&mut self) -> Result<()> {
        self.archive(true, true)?;
        self.theirs.run("stanza-create")?;
        let socket = self.writer()?.socket_dir();
        let standby = self.cluster.node("n2")?;
        for socket in [&socket, &standby.socket_dir()] {
            local::query_within(socket, "CHECKPOINT", STEP_MAX)?;
        }
        let copier = standby.pid().context("n2 does not run")?;
        let before = meter::resident(copier)?;
        meter::forget_peak(copier)?;
        let (mut ours, mut theirs, mut size) = (Vec::new(), Vec::new(), 0);
        for _ in 0..REPEATS {
            settle()?;
            let began = Instant::now();
            size = self.cluster.command("n1", &["backup"])?["done"].as_u64().unwrap_or_default();
            ours.push(began.elapsed());
            settle()?;
            theirs.push(self.theirs.run("--type=full backup")?);
        }
        let step = format!("backup of {:.1} GB", size as f64 / f64::from(1 << 30));
        self.row(step, seconds(median(&ours)), seconds(median(&theirs)));
        let more = meter::peak(copier)?.saturating_sub(before) >> 20;
        self.row("more memory of the node that copies", format!("{more} MB"), "–".to_owned());
        Ok(())
    }

    /// Writes WAL while both archives are away, then lets one after the other catch up.
    fn catch_up(&mut self, megabytes: u64) -> Result<()> {
        let socket = self.writer()?.socket_dir();
        let ask = |sql: &str| local::query_within(&socket, sql, STEP_MAX).map(drop);
        self.wait_archived()?;
        let (from, aside) = (archived(&self.folder()), self.to.with_file_name("aside"));
        self.theirs.hold(true)?;
        std::fs::rename(&self.to, &aside)?;
        while wal_end(&socket)? < from + (megabytes << 20) {
            ask("INSERT INTO filler SELECT n, md5(n::text) || repeat(n::text, 30) \
                 FROM generate_series(1, 100000) AS n")?;
        }
        let last = local::one(&socket, "SELECT pg_walfile_name(pg_switch_wal())")?;
        let bytes = wal_end(&socket)? - from;
        self.cluster.wait_healthy_within(STEP_MAX)?;
        settle()?;
        std::fs::rename(&aside, &self.to)?;
        // Neither tool's pause after a failure counts.
        let from = archived(&self.folder());
        until("Quorate archives again", || Ok(archived(&self.folder()) > from))?;
        let began = Instant::now();
        self.wait_archived()?;
        let ours = began.elapsed();
        let pushed = || local::one(&socket, "SELECT last_archived_wal FROM pg_stat_archiver");
        let before = pushed()?;
        self.theirs.hold(false)?;
        ask("SELECT pg_logical_emit_message(true, '', ''), pg_switch_wal()")?;
        until("pgBackRest archives again", || Ok(pushed()? != before))?;
        let began = Instant::now();
        // Each look starts a process, which must not slow the other tool down.
        let rarely = || std::thread::sleep(10 * LOOK);
        until("pgBackRest has archived all WAL", || Ok((rarely(), pushed()?).1 >= last))?;
        let rate = |took: Duration| {
            format!("{}, {:.0} MB/s", seconds(took), (bytes >> 20) as f64 / took.as_secs_f64())
        };
        self.row(format!("archiving {} MB of WAL", bytes >> 20), rate(ours), rate(began.elapsed()));
        Ok(())
    }

    fn restore(&mut self) -> Result<()> {
        let expected = local::one(&self.writer()?.socket_dir(), CONTENT)?;
        let (mut copies, mut replays, mut memory) =
            ([const { Vec::new() }; 3], [const { Vec::new() }; 3], 0);
        for _ in 0..REPEATS {
            for processes in 0..=2 {
                settle()?;
                let (copied, replayed, content) = match processes {
                    0 => self.restore_ours(&mut memory)?,
                    _ => self.theirs.restore(processes, CONTENT)?,
                };
                ensure!(content == expected, "a restored server has {content}, not {expected}");
                copies[usize::from(processes)].push(copied);
                replays[usize::from(processes)].push(replayed);
            }
        }
        for (step, times) in [("restore of the backup", copies), ("replay of that WAL", replays)] {
            let [ours, one, two] = times.map(|times| seconds(median(&times)));
            self.row(step, ours, format!("{one}; with two processes {two}"));
        }
        self.row("memory of `quorate restore`", format!("{} MB", memory >> 20), "–".to_owned());
        Ok(())
    }

    /// Restores in place of the cluster's database, on the standby, while a client writes.
    fn replace(&mut self) -> Result<()> {
        self.archive(true, false)?;
        let mut pauses = Vec::new();
        for _ in 0..REPEATS {
            let writer = self.cluster.wait_healthy_within(STEP_MAX)?.writer.context("no writer")?;
            let standby = self.cluster.others(&writer).pop().context("no standby")?;
            settle()?;
            let workload = self.cluster.workload(workload::Options::default(), &[]);
            workload.wait_acks_since(Instant::now(), STEP_MAX)?;
            let began = Instant::now();
            self.cluster.command(&standby, &["restore", "--replace", "--yes"])?;
            workload.wait_acks_since(Instant::now(), STEP_MAX)?;
            let ended = Instant::now();
            pauses.push(workload.stop().longest_gap(began, ended));
        }
        let longest = pauses.iter().max().copied().unwrap_or_default();
        let figure = format!("{}, at most {}", seconds(median(&pauses)), seconds(longest));
        self.row("no writes during a restore in place", figure, "–".to_owned());
        Ok(())
    }

    /// As [`PgBackRest::restore`]. Raises `memory` to the command's peak.
    fn restore_ours(&self, memory: &mut u64) -> Result<(Duration, Duration, String)> {
        let into = self.cluster.dir().join("restored");
        let mut command = Command::new(self.binary.path());
        command
            .args(["restore", "--json", "--into"])
            .arg(&into)
            .arg("--archive")
            .arg(self.folder());
        command.arg("--dir").arg(self.writer()?.dir());
        let began = Instant::now();
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let pid = Pid::from_child(&child);
        until("Quorate's restore has ended", || {
            *memory = meter::peak(pid).unwrap_or_default().max(*memory);
            Ok(child.try_wait()?.is_some())
        })?;
        let took = began.elapsed();
        let answer: Value = serde_json::from_slice(&child.wait_with_output()?.stdout)?;
        let copied = Duration::from_millis(answer["copy_ms"].as_u64().context("no duration")?);
        let content =
            local::one(Path::new(answer["socket_dir"].as_str().context("no socket")?), CONTENT)?;
        pg_ctl(&into.join("data"), &["stop", "-m", "immediate"])?;
        std::fs::remove_dir_all(&into)?;
        Ok((copied, took.saturating_sub(copied), content))
    }
}
