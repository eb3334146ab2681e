//! Registers, a set and a counter under kills, pauses, partitions, moved clocks, and nodes that
//! join and leave. `crates/history` checks the results that the clients received.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_e2e::random::Random;
use quorate_e2e::tables::Application;
use quorate_e2e::{Cluster, Scenario, limits};
use quorate_history::{History, Moment, Operation, Outcome, Process, counter, linear, set};
use serde_json::{Value, json};

use super::setting;

const CLIENTS: u64 = 6;
/// The table of each register.
const REGISTERS: [&str; 4] = ["plain", "plain", "plain", "agreed"];
const NODES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

pub(super) struct Clients {
    pub(super) app: Application,
    began: Instant,
    ids: AtomicI64,
    registers: Mutex<History<linear::Action>>,
    sloppy: Mutex<History<linear::Action>>,
    elements: Mutex<History<set::Action>>,
    counter: Mutex<History<counter::Action>>,
}

fn named(table: &str, key: &str) -> Value {
    json!({ "TableName": table, "Key": { "k": { "S": key } } })
}

fn number(answer: &Value) -> i64 {
    answer["Item"]["v"]["N"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0)
}

impl Clients {
    /// Creates their tables.
    pub(super) fn new(cluster: &Cluster) -> Result<Self> {
        let (app, at) = (Application::start(cluster)?, cluster.tables_at("n1")?);
        app.create(at, "plain", &[("kind", "plain")])?;
        app.create(at, "agreed", &[("kind", "conditional")])?;
        app.create(at, "sloppy", &[("sloppy", "true"), ("r", "2")])?;
        let (registers, sloppy, elements, counter) = Default::default();
        Ok(Self {
            app,
            began: Instant::now(),
            ids: 100.into(),
            registers,
            sloppy,
            elements,
            counter,
        })
    }

    /// Checks the histories of the strict tables, and returns that of the sloppy one.
    pub(super) fn check(
        self,
        scenario: &Scenario,
        least: usize,
    ) -> Result<History<linear::Action>> {
        let reports = [
            ("registers", linear::check(&self.registers.into_inner()?)),
            ("set", set::check(&self.elements.into_inner()?)),
            ("counter", counter::check(&self.counter.into_inner()?)),
        ];
        for (name, report) in reports {
            scenario.step(format!("{name}: {report}"));
            ensure!(report.is_good() && report.tally.ok > least, "{name}: {report}");
        }
        Ok(self.sloppy.into_inner()?)
    }

    fn record<A>(
        &self,
        history: &Mutex<History<A>>,
        (at, operation, body): (SocketAddr, &str, Value),
        action: impl FnOnce(&Value) -> A,
    ) {
        let now = || Moment(self.began.elapsed().as_micros() as u64);
        let invoked = now();
        let is_refused = |e: &anyhow::Error| e.to_string().contains("Connection refused");
        let (outcome, answer) = match self.app.send(at, operation, &body, "") {
            Ok(response) if response.status == 200 => (Outcome::Ok, response.success().ok()),
            Ok(response) if response.status == 500 || response.says("OutcomeUnknown") => {
                (Outcome::Unknown, None)
            }
            Err(error) if !is_refused(&error) => (Outcome::Unknown, None),
            _ => (Outcome::Failed, None),
        };
        let (completed, action) = (now(), action(&answer.unwrap_or_default()));
        let operation = Operation {
            process: Process(0),
            invoked,
            completed,
            outcome,
            action,
            note: String::new(),
        };
        history.lock().unwrap_or_else(PoisonError::into_inner).operations.push(operation);
    }

    /// Writes a register. The value 0 deletes the register.
    fn write(
        &self,
        history: &Mutex<History<linear::Action>>,
        at: SocketAddr,
        table: &str,
        key: i64,
        value: i64,
    ) {
        let item = json!({ "k": { "S": key.to_string() }, "v": { "N": value.to_string() } });
        let request = match value {
            0 => (at, "DeleteItem", named(table, &key.to_string())),
            _ => (at, "PutItem", json!({ "TableName": table, "Item": item })),
        };
        self.record(history, request, |_| linear::Action::Write { key, value });
    }

    fn read(
        &self,
        history: &Mutex<History<linear::Action>>,
        at: SocketAddr,
        table: &str,
        key: i64,
    ) {
        let request = (at, "GetItem", named(table, &key.to_string()));
        self.record(history, request, |answer| linear::Action::Read { key, value: number(answer) });
    }

    fn count(&self, at: SocketAddr) {
        let request = (at, "GetItem", named("agreed", "counter"));
        self.record(&self.counter, request, |answer| counter::Action::Read(number(answer)));
    }

    pub(super) fn act(&self, at: SocketAddr, random: &mut Random) {
        let (id, key) = (self.ids.fetch_add(1, Ordering::Relaxed), random.below(REGISTERS.len()));
        let add = |table, key, value: Value| {
            let mut body = named(table, key);
            (body["UpdateExpression"], body["ExpressionAttributeValues"]) =
                ("ADD v :v".into(), json!({ ":v": value }));
            (at, "UpdateItem", body)
        };
        match random.below(12) {
            0..=2 => self.write(&self.registers, at, REGISTERS[key], key as i64, id * (id % 2)),
            3..=5 => self.read(&self.registers, at, REGISTERS[key], key as i64),
            6 => self.write(&self.sloppy, at, "sloppy", key as i64, id),
            7 => self.read(&self.sloppy, at, "sloppy", key as i64),
            8 => self.record(
                &self.elements,
                add("plain", "set", json!({ "NS": [id.to_string()] })),
                |_| set::Action::Add(id),
            ),
            9 => self.record(&self.counter, add("agreed", "counter", json!({ "N": "1" })), |_| {
                counter::Action::Add(1)
            }),
            10 => self.count(at),
            // Items that stay deleted. The deletes are forgotten when the clocks advance.
            _ => {
                self.write(&self.registers, at, "plain", id, id);
                self.write(&self.registers, at, "plain", id, 0);
            }
        }
    }

    pub(super) fn read_all(&self, at: SocketAddr) {
        let written = |o: &Operation<linear::Action>| match o.action {
            linear::Action::Write { key, value } if key == value && key >= 100 => Some(key),
            _ => None,
        };
        let history = self.registers.lock().unwrap_or_else(PoisonError::into_inner);
        let deleted: Vec<i64> = history.operations.iter().filter_map(written).collect();
        drop(history);
        deleted.into_iter().for_each(|key| self.read(&self.registers, at, "plain", key));
        (0..).zip(REGISTERS).for_each(|(key, table)| self.read(&self.registers, at, table, key));
        self.count(at);
        self.record(&self.elements, (at, "GetItem", named("plain", "set")), |answer| {
            let all = answer["Item"]["v"]["NS"].as_array().into_iter().flatten();
            set::Action::All(all.filter_map(|n| n.as_str()?.parse().ok()).collect())
        });
    }
}

/// Moves a node's wall clock, through a file that libfaketime reads every second.
fn set_clock(dir: &std::path::Path, node: &str, seconds: i64) -> Result<()> {
    std::fs::write(dir.join("next"), format!("{seconds:+}"))?;
    Ok(std::fs::rename(dir.join("next"), dir.join(node))?)
}

fn faults(
    scenario: &Scenario,
    cluster: &mut Cluster,
    clients: &Clients,
    clocks: &std::path::Path,
) -> Result<()> {
    let seconds = setting("QUORATE_E2E_TABLES_SECONDS", 45);
    let mut random = Random::new(setting("QUORATE_E2E_SEED", 1));
    let (until, ahead) =
        (Instant::now() + Duration::from_secs(seconds), &clients.app.credentials.ahead);
    for round in (0..).take_while(|round| *round < 9 || Instant::now() < until) {
        let up: Vec<String> = cluster.nodes_up().map(|node| node.name().to_owned()).collect();
        let node = random.pick(&up).as_str();
        let last = || std::thread::sleep(Duration::from_secs(3));
        match round % 4 {
            0 => {
                cluster.cut_off(node);
                last();
                cluster.heal();
            }
            1 => {
                cluster.kill_quorate(node)?;
                last();
                cluster.restart(node)?;
            }
            2 => {
                cluster.pause_host(node)?;
                last();
                cluster.resume_host(node)?;
            }
            _ => {
                // Two hours make deletes old enough to be forgotten. Signatures allow 15 minutes of
                // clock skew.
                let all = ahead.fetch_add(7200, Ordering::Relaxed) as i64 + 7200;
                NODES.iter().try_for_each(|n| {
                    set_clock(clocks, n, all + random.between(0, 600) as i64 - 300)
                })?;
            }
        }
        scenario.step(format!(
            "{} {node}",
            ["cut off", "killed", "paused", "moved the clocks, also of"][round % 4]
        ));
        match round {
            3 | 5 => {
                cluster.wait_healthy()?;
                cluster.join(NODES[round / 2 + 2])?;
            }
            7 => {
                let leaving = cluster.others(&cluster.wait_writer()?).swap_remove(0);
                cluster.command_until_done("n5", &["remove", &leaving, "--yes"])?;
                cluster.kill_quorate(&leaving)?;
            }
            _ => std::thread::sleep(Duration::from_secs(1)),
        }
    }
    Ok(())
}

#[test]
#[ignore = "long, alone, faketime, 2 min"]
fn strict_quorums_keep_their_promises_and_sloppy_ones_do_not() -> Result<()> {
    let scenario = Scenario::new("histories of quorum tables under faults");
    let clocks = tempfile::tempdir()?;
    let mut builder = Cluster::of(5).later(2).tables();
    for node in NODES {
        set_clock(clocks.path(), node, 0)?;
        builder = builder
            .env(node, "LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1")
            .env(node, "FAKETIME_TIMESTAMP_FILE", &clocks.path().join(node).display().to_string())
            .env(node, "FAKETIME_CACHE_DURATION", "1")
            .env(node, "FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .env(node, "FAKETIME_DISABLE_SHM", "1")
            .env(node, "NO_FAKE_STAT", "1");
    }
    let mut cluster = builder.start()?;
    let clients = Clients::new(&cluster)?;
    let at: Vec<SocketAddr> =
        NODES.iter().map(|node| cluster.tables_at(node)).collect::<Result<_>>()?;
    let ends = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            let (clients, at, ends) = (&clients, &at, &ends);
            scope.spawn(move || {
                let mut random = Random::new(client);
                while !ends.load(Ordering::Relaxed) {
                    clients.act(*random.pick(at), &mut random);
                    std::thread::sleep(Duration::from_millis(25));
                }
            });
        }
        let done = faults(&scenario, &mut cluster, &clients, clocks.path());
        ends.store(true, Ordering::Relaxed);
        done
    })?;
    let all = clients.app.credentials.ahead.fetch_add(7200, Ordering::Relaxed) as i64 + 7200;
    NODES.iter().try_for_each(|node| set_clock(clocks.path(), node, all))?;
    cluster.wait_tables_quiet()?;
    cluster.wait_until(limits::REJOIN, "all deletes are forgotten", || {
        let status = cluster.tables_status()?;
        status["nodes"]
            .as_object()?
            .values()
            .all(|node| node["report"]["deletes"] == 0)
            .then_some(())
    })?;
    cluster.nodes_up().filter_map(|node| node.tables()).take(2).for_each(|at| clients.read_all(at));

    let sloppy = linear::check(&clients.check(&scenario, 50)?);
    scenario.step(format!("sloppy registers: {sloppy}"));
    ensure!(sloppy.broken.contains_key(&quorate_history::Anomaly::NotLinearizable), "{sloppy}");
    cluster.check_logs()
}
