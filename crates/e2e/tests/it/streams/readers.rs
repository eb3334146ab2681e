//! Consumers that run beside a test: `quorate stream read`, and `pg_recvlogical`.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Child;

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, limits, postgres};
use serde_json::Value;

use super::replica::Replica;
use super::{create_args, sql};

/// A program that ends with its owner.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// One process of `quorate stream read --output`.
pub(crate) struct Reader {
    file: PathBuf,
    process: Running,
}

/// Creates a stream of tables in the database `postgres`.
pub(crate) fn create_stream(cluster: &Cluster, name: &str, tables: &str) -> Result<()> {
    cluster.command(&cluster.wait_writer()?, &create_args(name, tables, &[])).map(drop)
}

impl Reader {
    /// Reads a stream through a node into a file, or continues that file.
    pub(crate) fn start(cluster: &Cluster, node: &str, stream: &str, file: &Path) -> Result<Self> {
        let mut command = std::process::Command::new(cluster.binary().path());
        command.args(["stream", "read", stream, "--output"]).arg(file);
        command.arg("--dir").arg(cluster.node(node)?.dir());
        let process =
            Running(command.stderr(File::create(file.with_extension("errors"))?).spawn()?);
        Ok(Self { file: file.to_owned(), process })
    }

    pub(crate) fn stop(&mut self) {
        let _ = self.process.0.kill().and_then(|()| self.process.0.wait());
    }

    /// What the program has printed, if it has ended.
    pub(crate) fn ending(&mut self) -> Option<String> {
        self.process.0.try_wait().ok()??;
        std::fs::read_to_string(self.file.with_extension("errors")).ok()
    }

    pub(crate) fn events(&self) -> Vec<Value> {
        let text = std::fs::read_to_string(&self.file).unwrap_or_default();
        text.lines().map_while(|line| line.parse().ok()).collect()
    }

    fn replica(&self) -> Replica {
        let mut replica = Replica::default();
        replica.take(&self.events());
        replica
    }

    /// The number of a table's committed events with this `op`, since its last snapshot began.
    pub(crate) fn count(&self, table: &str, op: &str) -> usize {
        self.replica().count(table, op)
    }

    /// Waits until the file has tables as they are, while nobody changes them. Each row must have
    /// arrived exactly once.
    pub(crate) fn check(&mut self, leader: &Cluster, tables: &[&str]) -> Result<()> {
        let mut last = Ok(());
        let is_over = leader.wait_until(limits::REJOIN, "the consumer has the tables", || {
            let replica = self.replica();
            last = tables.iter().try_for_each(|table| replica.check(leader, table, table));
            (last.is_ok() || self.ending().is_some()).then_some(())
        });
        ensure!(self.ending().is_none(), "the consumer has ended: {:?}", self.ending());
        last.and(is_over)?;
        let replica = self.replica();
        tables.iter().try_for_each(|table| replica.check_arrivals(table))
    }

    /// Fails unless the consumer has needed one snapshot only, and its positions have only grown.
    pub(crate) fn check_undisturbed(&self) -> Result<()> {
        let events = self.events();
        let disturbances = events.iter().filter(|it| it["op"] == "snapshot" || it["op"] == "stale");
        let disturbances: Vec<_> = disturbances.collect();
        ensure!(disturbances.len() == 1, "{disturbances:?}");
        let positions = events.iter().filter(|it| it["op"] == "begin");
        let positions = positions.map(|it| it["lsn"].as_str()?.parse::<quorate_core::Lsn>().ok());
        let positions: Vec<_> = positions.collect::<Option<_>>().context("no position")?;
        ensure!(positions.is_sorted_by(|a, b| a < b), "a position has repeated, or shrunk");
        Ok(())
    }
}

/// `pg_recvlogical` with the slot `peer`. It connects again by itself, to a cluster that writes.
pub(crate) struct Recvlogical {
    file: PathBuf,
    _process: Running,
}

impl Recvlogical {
    /// Adopts and creates the slot in the first cluster.
    pub(crate) fn start(bin: &Path, clusters: &[&Cluster]) -> Result<Self> {
        let leader = clusters[0];
        let adopt = ["slots", "adopt", "peer", "--owner=o", "--consumer=c", "--max-bytes=4GB"];
        leader.command("n1", &adopt)?;
        sql(leader, "SELECT pg_create_logical_replication_slot('peer', 'test_decoding')")?;
        // The leader comes last, so that libpq must get past a follower.
        let gateways = clusters.iter().rev().map(|it| it.nodes()[0].gateway().to_string());
        let gateways = gateways.collect::<Vec<_>>().join(",");
        let file = leader.dir().join("peer");
        let mut tool = postgres::as_postgres(&bin.join("pg_recvlogical"))?;
        tool.env("PGPASSWORD", &leader.login().password).arg("-d");
        tool.arg(format!(
            "postgresql://postgres@{gateways}/postgres?target_session_attrs=read-write"
        ));
        tool.args(["-S", "peer", "--start", "-f", "-", "-s", "1", "-F", "1"]);
        tool.stdout(File::create(&file)?).stderr(File::create(file.with_extension("errors"))?);
        Ok(Self { file, _process: Running(tool.spawn()?) })
    }

    /// Waits until it has printed each row of the table `workload`. Returns their number.
    pub(crate) fn check(&self, leader: &Cluster) -> Result<usize> {
        let all = quorate_e2e::check::ids(&leader.node(&leader.wait_writer()?)?.socket_dir())?;
        let mut missing = Vec::new();
        let waited = leader.wait_until(limits::REJOIN, "pg_recvlogical has all rows", || {
            let text = std::fs::read_to_string(&self.file).ok()?;
            let id = |line: &str| {
                line.strip_prefix("table public.workload: INSERT: id[bigint]:")?
                    .split(' ')
                    .next()?
                    .parse()
                    .ok()
            };
            let printed: BTreeSet<i64> = text.lines().filter_map(id).collect();
            missing = all.iter().filter(|id| !printed.contains(id)).collect();
            missing.is_empty().then_some(())
        });
        let errors = std::fs::read_to_string(self.file.with_extension("errors"))?;
        waited.with_context(|| {
            format!("it lacks {} rows from {:?} on: {errors}", missing.len(), missing.first())
        })?;
        Ok(all.len())
    }
}
