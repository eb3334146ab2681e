//! Backups, a stream, a follower and a quorum table, in use while an attack runs.
//!
//! One client writes numbered rows, and another one numbered items. After each round, every feature
//! must have all that was acknowledged.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::tables::Application;
use crate::workload::sql_through;
use crate::{Cluster, limits, local, postgres, process};

/// The name of the stream and of the quorum table.
const NAME: &str = "receipts";
/// Not in `public`, whose tables a round compares while its own clients rest.
const TABLE: &str = "features.receipts";
const CREATE: &str =
    "CREATE SCHEMA features; CREATE TABLE features.receipts (id bigint PRIMARY KEY);
    GRANT USAGE ON SCHEMA features TO PUBLIC; GRANT SELECT ON features.receipts TO PUBLIC";
const ROWS: &str = "SELECT id FROM features.receipts";
const WRITE_PAUSE: Duration = Duration::from_millis(100);

type Ids = BTreeSet<u64>;

/// A client that writes growing IDs until this is dropped, and remembers the acknowledged ones.
struct Writing(Arc<Mutex<Ids>>);

impl Writing {
    fn start(
        addresses: Vec<SocketAddr>,
        write: impl Fn(SocketAddr, u64) -> Result<()> + Send + 'static,
    ) -> Self {
        let this = Self(Arc::default());
        let acknowledged: Weak<_> = Arc::downgrade(&this.0);
        std::thread::spawn(move || {
            for (id, at) in (1..).zip(addresses.into_iter().cycle()) {
                let is_written = write(at, id).is_ok();
                let Some(ids) = acknowledged.upgrade() else { return };
                ids.lock().unwrap_or_else(PoisonError::into_inner).extend(is_written.then_some(id));
                std::thread::sleep(WRITE_PAUSE);
            }
        });
        this
    }

    fn acknowledged(&self) -> Result<Ids> {
        let ids = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        ensure!(!ids.is_empty(), "no write was acknowledged");
        Ok(ids)
    }
}

/// `quorate stream read`, which ends with its owner.
struct Consumer(Child);

impl Drop for Consumer {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// The features of one cluster.
pub(super) struct Features {
    rows: Writing,
    items: Writing,
    application: Arc<Application>,
    follower: Cluster,
    consumer: Consumer,
    /// The gaps that the consumer was told of. After each, it begins a new file.
    gaps: usize,
    restores: usize,
}

impl Features {
    /// Switches all features on in a cluster that was built with quorum tables.
    pub(super) fn start(cluster: &Cluster) -> Result<Self> {
        let run = |args: &[&str]| cluster.command_until_done("n1", args);
        let (login, gateway) = (cluster.login().clone(), cluster.node("n1")?.gateway());
        sql_through(&login, gateway, CREATE)?;
        let archive = cluster.dir().join("archive");
        std::fs::create_dir(&archive)?;
        run(&["config", "set", "archive.to", &archive.to_string_lossy()])?;
        run(&["backup"])?;
        let of = ["--database", "postgres", "--owner", "attack", "--tables", TABLE];
        run(&[&["stream", "create", NAME][..], &of].concat())?;
        let application = Arc::new(Application::start(cluster)?);
        application.create(cluster.tables_at("n1")?, NAME, &[])?;
        let gateways = cluster.gateways(&[]).iter().map(|gateway| gateway.addr).collect();
        let insert = move |at, id| {
            sql_through(&login, at, &format!("INSERT INTO {TABLE} VALUES ({id})")).map(drop)
        };
        let (putter, ports) = (Arc::clone(&application), cluster.data_nodes_up());
        let put = move |at, id: u64| {
            let item = json!({ "k": { "S": id.to_string() }, "v": { "S": id.to_string() } });
            putter.ask(at, "PutItem", &json!({ "TableName": NAME, "Item": item })).map(drop)
        };
        Ok(Self {
            rows: Writing::start(gateways, insert),
            items: Writing::start(ports.filter_map(|node| node.tables()).collect(), put),
            application,
            follower: follow(cluster)?,
            consumer: consume(cluster, 0)?,
            gaps: 0,
            restores: 0,
        })
    }

    /// Checks every feature of a healthy cluster. Returns what is wrong.
    pub(super) fn check(&mut self, cluster: &Cluster) -> Vec<String> {
        let checks = [
            ("the follower", self.check_follower()),
            ("the stream", self.check_stream(cluster)),
            ("the quorum table", self.check_items(cluster)),
            ("a restore", self.check_restore(cluster)),
        ];
        let mut trouble = Vec::new();
        for (what, checked) in checks {
            match checked {
                Ok(count) => eprintln!("{what} has all {count} acknowledged writes"),
                Err(error) => trouble.push(format!("{what}: {error:#}")),
            }
        }
        trouble
    }

    fn check_follower(&self) -> Result<usize> {
        let (wanted, socket) = (self.rows.acknowledged()?, self.follower.node("n1")?.socket_dir());
        self.follower.wait_until(limits::REJOIN, "it has all acknowledged rows", || {
            ids(local::query(&socket, ROWS).ok()?).is_superset(&wanted).then_some(())
        })?;
        Ok(wanted.len())
    }

    /// A gap is no error, because the consumer is told: PostgreSQL 15 has one at each failover.
    fn check_stream(&mut self, cluster: &Cluster) -> Result<usize> {
        let wanted = self.rows.acknowledged()?;
        let consumed =
            cluster.wait_until(limits::REJOIN, "it has all acknowledged rows", || {
                self.keep_consuming(cluster).ok()?;
                let events = std::fs::read_to_string(events(cluster, self.gaps)).ok()?;
                let id = |line: &str| line.parse::<Value>().ok()?["after"]["id"].as_u64();
                Some(events.lines().filter_map(id).collect::<Ids>())
                    .filter(|it| it.is_superset(&wanted))
            })?;
        let writer = cluster.node(&cluster.wait_writer()?)?;
        let rows = ids(sql_through(cluster.login(), writer.gateway(), ROWS)?);
        let lost: Vec<_> = consumed.difference(&rows).collect();
        ensure!(lost.is_empty(), "it has rows that the table lacks: {lost:?}");
        eprintln!("the stream has had {} gaps", self.gaps);
        Ok(wanted.len())
    }

    fn keep_consuming(&mut self, cluster: &Cluster) -> Result<()> {
        if self.consumer.0.try_wait()?.is_none() {
            return Ok(());
        }
        let errors = events(cluster, self.gaps).with_extension("errors");
        if std::fs::read_to_string(errors)?.contains("has a gap") {
            cluster.command("n1", &["stream", "reset", NAME])?;
            self.gaps += 1;
        }
        self.consumer = consume(cluster, self.gaps)?;
        Ok(())
    }

    fn check_items(&self, cluster: &Cluster) -> Result<usize> {
        let keys: Vec<_> = self.items.acknowledged()?.into_iter().collect();
        for node in cluster.data_nodes_up() {
            let at = cluster.tables_at(node.name())?;
            let what = format!("{} has all acknowledged items", node.name());
            cluster.wait_until(limits::REJOIN, &what, || {
                let held = self.application.held(at, NAME, &keys, |key| key.to_string());
                (held.ok()? == keys.len()).then_some(())
            })?;
        }
        Ok(keys.len())
    }

    /// Restores to this moment, through all the round's timelines.
    fn check_restore(&mut self, cluster: &Cluster) -> Result<usize> {
        let wanted = self.rows.acknowledged()?;
        self.restores += 1;
        let point = format!("round-{}", self.restores);
        cluster.command_until_done("n1", &["backup", "point", &point])?;
        let into = cluster.dir().join(&point);
        let restore = ["restore", "--to", &point, "--into", &into.to_string_lossy()];
        let rows = cluster.command("n1", &restore).and_then(|answer| {
            local::query(answer["socket_dir"].as_str().context("no socket")?.as_ref(), ROWS)
        });
        process::kill_below(&into);
        let _ = std::fs::remove_dir_all(&into);
        let restored = ids(rows?);
        let lost: Vec<_> = wanted.difference(&restored).collect();
        ensure!(lost.is_empty(), "it lacks the rows {lost:?}");
        Ok(wanted.len())
    }
}

fn ids(rows: local::Rows) -> Ids {
    rows.into_iter().flatten().filter_map(|id| id?.parse().ok()).collect()
}

fn events(cluster: &Cluster, gaps: usize) -> PathBuf {
    cluster.dir().join(format!("events-{gaps}"))
}

fn consume(cluster: &Cluster, gaps: usize) -> Result<Consumer> {
    let (file, mut command) = (events(cluster, gaps), Command::new(cluster.binary().path()));
    command.args(["stream", "read", NAME, "--output"]).arg(&file);
    command.arg("--dir").arg(cluster.node("n1")?.dir());
    Ok(Consumer(command.stderr(File::create(file.with_extension("errors"))?).spawn()?))
}

/// Starts a cluster of one node that follows. No fault hits it.
fn follow(leader: &Cluster) -> Result<Cluster> {
    let invitation = leader.command_until_done("n1", &["token", "--follower"])?;
    let text = |key: &str| invitation[key].as_str().context("no token");
    let binary = leader.binary().clone().with_env("QUORATE_TOKEN", text("token")?);
    let mut follower = Cluster::of(1).binary(binary).without_cables().without_nodes()?;
    let programs = postgres::bin_dir()?;
    follower.init_from(&[
        "--follow",
        text("link")?,
        "--postgres-bin",
        &programs.to_string_lossy(),
    ])?;
    Ok(follower)
}
