//! The regions, their tables, and the subscriptions between them.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::binary::Binary;
use quorate_e2e::cable::Cable;
use quorate_e2e::regions::{Region, Regions};
use quorate_e2e::wire::Session;
use quorate_e2e::workload::Login;
use quorate_e2e::{Builder, Cluster, postgres};

use crate::Build;

/// Longest wait. The harness's own limits are too short for a gigabyte.
pub(super) const LIMIT: Duration = Duration::from_secs(1800);
/// Pause between two checks of a condition, and thus the error of a measured time.
const POLL: Duration = Duration::from_millis(5);
/// The last word in the names of the large tables, which `us` writes.
pub(super) const BIG: &str = "big";

/// How a table's changes reach the other region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Exchanged,
    Native,
}

impl Way {
    /// The table that only this region writes, or the large one.
    pub(super) fn table(self, writer: &str) -> String {
        format!("{self:?}_{writer}").to_lowercase()
    }

    /// Subscribes to a native table. An exchanged table has its stream already.
    pub(super) fn subscribe<'a>(
        self,
        source: &'a Region,
        target: &'a Region,
        table: &str,
    ) -> Result<Option<Subscription<'a>>> {
        (self == Self::Native)
            .then(|| Subscription::create(source, target, table, false))
            .transpose()
    }
}

/// The regions `us` and `eu`, and later `ap`.
pub(super) struct Rig {
    pub(super) regions: Regions,
    builder: Builder,
    binary: Binary,
}

impl Rig {
    /// Starts two regions. Their small tables have the keys 0 to `rows`.
    pub(super) fn start(build: &Build, rows: u64) -> Result<Self> {
        let binary = build.binary()?;
        let mut builder = Cluster::of(1).binary(binary.clone());
        if let Some(bin) = &build.bin_dir {
            builder = builder.postgres_bin("n1", bin);
        }
        let (mut schema, mut rules) = (String::new(), String::new());
        for name in ["us", "eu", BIG] {
            schema += &format!(
                "CREATE TABLE exchanged_{name} (id bigint PRIMARY KEY, n bigint NOT NULL, pad text);
                 CREATE TABLE native_{name} (LIKE exchanged_{name} INCLUDING ALL);
                 CREATE PUBLICATION native_{name} FOR TABLE native_{name};"
            );
            rules += &format!(
                "'public.exchanged_{name}' = {{ writes = 'anywhere', conflict = 'latest' }}\n"
            );
        }
        let regions = Regions::start(
            &schema,
            &rules,
            vec![("us", builder.clone()), ("eu", builder.clone())],
        )?;
        for region in &regions.all {
            for table in [&Way::Exchanged.table(&region.name), "native_us", "native_eu"] {
                let rows = format!("SELECT k, 0, md5(k::text) FROM generate_series(0, {rows}) k");
                run_long(region, &format!("INSERT INTO {table} {rows}"))?;
            }
        }
        let rig = Self { regions, builder, binary };
        rig.catch_up()?;
        rig.regions.all.iter().try_for_each(|region| run_long(region, "VACUUM ANALYZE"))?;
        Ok(rig)
    }

    /// The version and the path of the measured program.
    pub(super) fn version(&self) -> Result<String> {
        let version = Command::new(self.binary.path()).arg("--version").output()?.stdout;
        Ok(format!(
            "{} ({})",
            String::from_utf8_lossy(&version).trim(),
            self.binary.path().display()
        ))
    }

    /// Stops the stream from `us` to `eu` until the cables are healed.
    pub(super) fn stop_stream(&self) -> Result<()> {
        self.regions.cut("eu", "us");
        // Otherwise the WAL sender would decode a part of the backlog into its socket's buffer.
        self.regions["us"].run("SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots")
    }

    /// Runs `work`, then receives its changes of `native_us` again without applying them. Returns the
    /// time of that stream, too.
    pub(super) fn stream_again<T>(
        &self,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<(T, Duration)> {
        let us = &self.regions["us"];
        us.run("SELECT pg_create_logical_replication_slot('alone', 'pgoutput')")?;
        let done = work()?;
        let (end, cable) = (us.value("SELECT pg_current_wal_lsn()")?, Cable::new(us.gateways[0])?);
        let mut command = postgres::program("pg_recvlogical")?;
        command.args(["-d", &address(us, &cable), "-S", "alone", "--start", "-E", &end]);
        command.args(["-o", "proto_version=1", "-o", "publication_names=native_us"]);
        command.args(["--no-loop", "--fsync-interval=0", "-f", "/dev/null"]);
        let begun = Instant::now();
        ensure!(command.status()?.success(), "pg_recvlogical has failed");
        let time = begun.elapsed();
        wait(us, "SELECT NOT active FROM pg_replication_slots WHERE slot_name = 'alone'")?;
        us.run("SELECT pg_drop_replication_slot('alone')")?;
        Ok((done, time))
    }

    /// Waits until all regions have all commits so far.
    pub(super) fn catch_up(&self) -> Result<()> {
        let now = self.regions["us"].value("SELECT quorate.micros(now())")?;
        let sql = format!("SELECT min(complete) > {now} FROM quorate.progress");
        self.regions.all.iter().try_for_each(|region| wait(region, &sql).map(drop))
    }

    /// Fills a large table in one transaction with rows of 1 kB, unless it has rows.
    pub(super) fn fill(&self, way: Way, megabytes: u64) -> Result<()> {
        let table = way.table(BIG);
        let sql = format!(
            "INSERT INTO {table} SELECT k, 0, repeat(md5(k::text), 31)
             FROM generate_series(1, {megabytes}000) k WHERE NOT EXISTS (SELECT FROM {table})"
        );
        run_long(&self.regions["us"], &sql)
    }

    /// Starts the cluster `ap` once all rows are behind the horizon, as old rows are.
    pub(super) fn connect_third(&mut self) -> Result<()> {
        let now = self.regions["us"].value("SELECT quorate.micros(now())")?;
        let sql = format!("SELECT horizon > {now} FROM quorate.heartbeat");
        self.regions.all.iter().try_for_each(|region| wait(region, &sql).map(drop))?;
        let third = Region::start("ap", self.builder.clone(), &self.regions.schema)?;
        self.regions.connect(third)
    }

    /// Joins `ap`, and waits until it takes writes and all streams run.
    pub(super) fn join_third(&self) -> Result<()> {
        let Err(error) = self.regions.join_last() else { return Ok(()) };
        // The join continues by itself after the harness has stopped waiting.
        let text = format!("{error:#}");
        ensure!(text.contains("did not end within") || text.contains("in vain until"), error);
        wait(&self.regions["ap"], "SELECT stage = 'active' FROM quorate.home")?;
        self.catch_up()
    }
}

/// PostgreSQL's own subscription to one table. It ends when it is dropped.
pub(super) struct Subscription<'a> {
    source: &'a Region,
    target: &'a Region,
    _cable: Cable,
}

impl<'a> Subscription<'a> {
    /// Subscribes, and waits until the stream runs.
    pub(super) fn create(
        source: &'a Region,
        target: &'a Region,
        table: &str,
        copies: bool,
    ) -> Result<Self> {
        let cable = Cable::new(source.gateways[0])?;
        let address = address(source, &cable);
        run_long(
            target,
            &format!(
                "CREATE SUBSCRIPTION native CONNECTION '{address}'
                 PUBLICATION {table} WITH (copy_data = {copies})"
            ),
        )?;
        let subscription = Self { source, target, _cable: cable };
        wait(target, "SELECT bool_or(received_lsn IS NOT NULL) FROM pg_stat_subscription")?;
        Ok(subscription)
    }

    pub(super) fn disable(&self) -> Result<()> {
        self.target.run("ALTER SUBSCRIPTION native DISABLE")?;
        wait(self.source, "SELECT NOT active FROM pg_replication_slots WHERE slot_name = 'native'")
            .map(drop)
    }

    pub(super) fn enable(&self) -> Result<()> {
        self.target.run("ALTER SUBSCRIPTION native ENABLE")
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.target.run("DROP SUBSCRIPTION native") {
            eprintln!("cannot drop the subscription: {error:#}");
        }
    }
}

/// The connection string of a region behind a cable.
fn address(region: &Region, cable: &Cable) -> String {
    let (Login { user, password, database }, port) = (region.login(), cable.addr().port());
    format!("host=127.0.0.1 port={port} user={user} password={password} dbname={database}")
}

/// A session that waits up to [`LIMIT`] for each answer.
pub(super) fn session(region: &Region) -> Result<Session> {
    Session::within(region.gateways[0], &region.login(), &[], LIMIT)
}

/// Runs SQL that must succeed, and may take long.
pub(super) fn run_long(region: &Region, sql: &str) -> Result<()> {
    session(region)?.simple(sql)?.ok().map(drop).with_context(|| format!("{}: {sql}", region.name))
}

/// Waits until a query returns true, and returns that moment.
pub(super) fn wait(region: &Region, sql: &str) -> Result<Instant> {
    let (mut session, begun) = (session(region)?, Instant::now());
    while session.simple(sql)?.ok()?.value().as_deref() != Some("t") {
        ensure!(begun.elapsed() < LIMIT, "{}: waited {LIMIT:?} in vain for {sql}", region.name);
        std::thread::sleep(POLL);
    }
    Ok(Instant::now())
}
