//! A cluster of Patroni becomes one of Quorate, and Patroni gets it back.

use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use quorate_e2e::cluster::free_port;
use quorate_e2e::workload::{self, TABLE, sql_through};
use quorate_e2e::{Cluster, Scenario, limits, needs, postgres, process};
use rustix::process::{Pid, Signal};
use serde_json::{Value, json};

use super::debian::{output, users_dir};
use super::value;
use crate::common::{flows, patient};

pub(crate) const NAMES: [&str; 3] = ["n1", "n2", "n3"];

/// Three members and their etcd. They work in the test's directory, so the harness ends them.
pub(crate) struct Patroni {
    program: PathBuf,
    pub(crate) home: PathBuf,
    members: Vec<Child>,
    _etcd: Child,
}

impl Patroni {
    /// Starts etcd, and writes each member's configuration.
    pub(crate) fn new(cluster: &Cluster, program: PathBuf) -> Result<Self> {
        let home = cluster.dir().join("patroni");
        users_dir(&home)?;
        let [clients, peers] = [free_port()?, free_port()?].map(|port| format!("127.0.0.1:{port}"));
        let mut etcd = postgres::as_postgres(Path::new("etcd"))?;
        for option in ["listen-client-urls", "advertise-client-urls"] {
            etcd.arg(format!("--{option}=http://{clients}"));
        }
        for option in
            ["listen-peer-urls=", "initial-advertise-peer-urls=", "initial-cluster=default="]
        {
            etcd.arg(format!("--{option}http://{peers}"));
        }
        let _etcd = etcd.current_dir(&home).spawn()?;
        for name in NAMES {
            let (rest, gateway) =
                (format!("127.0.0.1:{}", free_port()?), cluster.node(name)?.gateway());
            let parameters =
                json!({ "work_mem": "7MB", "max_connections": 120, "shared_buffers": "16MB" });
            let configuration = json!({
                "scope": "shop", "name": name, "etcd3": { "host": clients },
                "restapi": { "listen": rest, "connect_address": rest },
                "bootstrap": {
                    "dcs": { "loop_wait": 1, "ttl": 30, "postgresql": { "parameters": parameters } },
                    "initdb": [{ "encoding": "UTF8" }, { "locale": "C" }, "no-sync"],
                },
                "postgresql": {
                    "listen": gateway, "connect_address": gateway, "data_dir": home.join(name),
                    "bin_dir": postgres::bin_dir()?, "pgpass": home.join(format!("{name}.pgpass")),
                    "basebackup": { "checkpoint": "fast" }, "parameters": { "unix_socket_directories": ".." },
                    "pg_hba": ["local all all trust", "host all all 127.0.0.1/32 md5", "host replication repl 127.0.0.1/32 md5"],
                    "authentication": {
                        "superuser": { "username": "postgres", "password": cluster.login().password },
                        "replication": { "username": "repl", "password": "repl" },
                    },
                },
            });
            // JSON is YAML.
            std::fs::write(home.join(format!("{name}.yml")), configuration.to_string())?;
        }
        Ok(Self { program, home, members: Vec::new(), _etcd })
    }

    pub(crate) fn start(&mut self, name: &str) -> Result<()> {
        let log = std::fs::File::options().create(true).append(true).open(self.home.join("log"))?;
        let mut member = postgres::as_postgres(&self.program)?;
        member.arg(format!("{name}.yml")).current_dir(&self.home).stderr(log);
        self.members.push(member.spawn()?);
        Ok(())
    }

    pub(crate) fn control(&self, words: &[&str]) -> Result<String> {
        let mut control = postgres::as_postgres(&self.program.with_file_name("patronictl"))?;
        output(control.current_dir(&self.home).args(["-c", "n1.yml"]).args(words))
    }

    /// Waits until n1 leads, and this many members stream from it.
    pub(crate) fn wait(&self, cluster: &Cluster, standbys: usize) -> Result<()> {
        let waited = cluster.wait_until(limits::REJOIN, "Patroni's members work", || {
            let members: Vec<Value> =
                serde_json::from_str(&self.control(&["list", "-f", "json"]).ok()?).ok()?;
            let leads = members
                .first()
                .is_some_and(|n1| n1["Role"] == "Leader" && n1["State"] == "running");
            (leads && members.iter().filter(|m| m["State"] == "streaming").count() == standbys)
                .then_some(())
        });
        waited.with_context(|| std::fs::read_to_string(self.home.join("log")).unwrap_or_default())
    }
}

#[test]
#[ignore = "long, alone, patroni, 2 min"]
fn patronis_cluster_is_taken_over_under_load_and_handed_back() -> Result<()> {
    let program = needs::patroni()?;
    let scenario = Scenario::new(
        "three members of Patroni become a cluster without a copy, survive a failover, and go back to \
         Patroni: no acknowledged row is lost",
    );
    let mut cluster = Cluster::of(3).without_nodes()?;
    let mut patroni = Patroni::new(&cluster, program)?;
    patroni.start("n1")?;
    patroni.wait(&cluster, 0)?;
    NAMES[1..].iter().try_for_each(|name| patroni.start(name))?;
    patroni.wait(&cluster, 2)?;
    workload::prepare(cluster.login(), cluster.node("n1")?.gateway())?;
    let workload = cluster.workload(patient(), &["n1"]);
    flows(&cluster, &workload)?;
    let refusal =
        cluster.take_over("n1", &patroni.home.join("n1")).err().context("Patroni still runs")?;
    ensure!(refusal.to_string().contains("patronictl pause"), "{refusal}");

    patroni.control(&["pause", "--wait"])?;
    for mut member in patroni.members.drain(..) {
        process::signal(Pid::from_child(&member), Signal::TERM);
        member.wait()?;
    }
    let (began, watcher) = (Instant::now(), cluster.watch());
    scenario.step(cluster.take_over("n1", &patroni.home.join("n1"))?);
    cluster.wait_writer_within(limits::START)?;
    flows(&cluster, &workload)?;
    scenario.step(format!(
        "writes paused for {:?}",
        workload.snapshot().longest_gap(began, Instant::now())
    ));
    for name in &NAMES[1..] {
        cluster.take_over(name, &patroni.home.join(name))?;
        cluster.wait_until(limits::REJOIN, "the standby follows", || {
            cluster.status()?.attached().contains(*name).then_some(())
        })?;
    }
    cluster.wait_healthy()?;
    ensure!(!watcher.saw("n2", "cloning") && !watcher.saw("n3", "cloning"), "a standby was copied");

    cluster.kill_quorate("n1")?;
    let next = cluster.wait_other_writer("n1")?;
    let settings = "SELECT current_setting('work_mem') || current_setting('max_connections')";
    ensure!(
        value(&cluster, &next, cluster.login(), settings)? == "7MB120",
        "{next} lacks the settings"
    );
    cluster.restart("n1")?;
    cluster.wait_healthy()?;
    cluster.command_until_done("n1", &["switchover", "--to", "n1"])?;
    cluster.wait_healthy()?;
    flows(&cluster, &workload)?;

    for name in ["n3", "n2", "n1"] {
        cluster.command(name, &["standalone", "--yes"]).or_else(|e| cluster.explain(e))?;
        cluster.stop_quorate(name)?;
    }
    // A paused Patroni starts no server, and would choose any of them as the leader when it resumes.
    let mut start = postgres::program("pg_ctl")?;
    output(start.args(["start", "-l", "/dev/null", "-D"]).arg(patroni.home.join("n1")))?;
    patroni.start("n1")?;
    patroni.wait(&cluster, 0)?;
    patroni.control(&["resume"])?;
    NAMES[1..].iter().try_for_each(|name| patroni.start(name))?;
    patroni.wait(&cluster, 2)?;
    scenario.step("Patroni runs all three again");
    flows(&cluster, &workload)?;
    let ledger = workload.stop();
    let ids = sql_through(
        cluster.login(),
        cluster.node("n1")?.gateway(),
        &format!("SELECT id FROM {TABLE}"),
    )?;
    let ids: Vec<i64> =
        ids.into_iter().flatten().flatten().filter_map(|id| id.parse().ok()).collect();
    ledger.judge(&ids).check()
}
