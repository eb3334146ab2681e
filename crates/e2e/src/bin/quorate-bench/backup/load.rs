//! Measures what the archive costs commits, and how far it is behind, at 150 transactions a second.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::{local, postgres};

/// Interval between two looks at the writer and the archive.
const LOOK: Duration = Duration::from_millis(50);
/// Bytes of a segment of Quorate's clusters.
const SEGMENT: u64 = 4 << 20;

/// pgbench on a server's private socket.
pub(super) fn pgbench(socket: &Path, args: &[&str]) -> Result<Command> {
    let mut command = postgres::program("pgbench")?;
    command.args(["-U", "postgres", "-h"]).arg(socket).args(args).arg("postgres");
    Ok(command)
}

/// The end of a writer's WAL.
pub(super) fn wal_end(socket: &Path) -> Result<u64> {
    Ok(local::one(socket, "SELECT pg_current_wal_flush_lsn() - '0/0'")?.parse()?)
}

/// The end of the newest WAL in a cluster's archive, by the names of its files; 0 without any.
pub(super) fn archived(archive: &Path) -> u64 {
    let end = |name: &str| {
        let hex = |range| u64::from_str_radix(name.get(range)?, 16).ok();
        Some((hex(8..16)? << 32) + hex(16..24)? * SEGMENT + hex(34..42).unwrap_or(SEGMENT))
    };
    let entries = |dir: &Path| dir.read_dir().into_iter().flatten().flatten();
    let files = entries(&archive.join("wal")).flat_map(|folder| entries(&folder.path()));
    files.filter_map(|file| end(file.file_name().to_str()?)).max().unwrap_or(0)
}

/// Durations of transactions and, with an archive, ages of the oldest WAL that it lacked.
#[derive(Default)]
pub(super) struct Samples {
    pub(super) latencies: Vec<Duration>,
    pub(super) lags: Vec<Duration>,
}

impl Samples {
    /// Adds one run. `logs` is a directory that PostgreSQL's user can write to.
    pub(super) fn add(
        &mut self,
        socket: &Path,
        archive: &Path,
        (logs, seconds): (&Path, u64),
    ) -> Result<()> {
        let args = ["-n", "-c", "4", "-R", "150", "-l", "-T", &seconds.to_string()];
        let mut child = pgbench(socket, &args)?.current_dir(logs).spawn()?;
        let mut ends: Vec<(Instant, u64)> = Vec::new();
        // Runs without an archive look just as often, so that looking costs both the same.
        while child.try_wait()?.is_none() {
            ends.push((Instant::now(), wal_end(socket)?));
            let stored = archived(archive);
            let oldest = ends.iter().find(|(_, end)| *end > stored);
            self.lags.push(oldest.map_or(Duration::ZERO, |(at, _)| at.elapsed()));
            std::thread::sleep(LOOK);
        }
        ensure!(child.wait()?.success(), "pgbench failed");
        let log = logs.join(format!("pgbench_log.{}", child.id()));
        for line in std::fs::read_to_string(log)?.lines() {
            // The time since the scheduled start, and last the wait until the real start.
            let fields: Vec<u64> = line.split(' ').filter_map(|field| field.parse().ok()).collect();
            let (all, waited) = fields.get(2).zip(fields.last()).context("a line of pgbench")?;
            self.latencies.push(Duration::from_micros(all.saturating_sub(*waited)));
        }
        Ok(())
    }
}

/// The value that so many per cent of the samples do not exceed.
pub(super) fn percentile(samples: &[Duration], percent: usize) -> Duration {
    let mut sorted = samples.to_vec();
    sorted.sort();
    sorted.get(sorted.len().saturating_sub(1) * percent / 100).copied().unwrap_or_default()
}
