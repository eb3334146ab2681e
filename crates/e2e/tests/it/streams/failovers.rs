//! A consumer is killed at random while data, schema and writer change.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_e2e::wire::Session;
use quorate_e2e::{Cluster, Scenario, limits, local, postgres};
use quorate_scenario::random::Random;
use serde_json::Value;

use super::replica::{LARGE, Replica};
use super::{Consumer, last_token, sql, wait_finding};
use crate::carried::READY;

/// The first keeps its schema, so no later snapshot can hide a lost change of it.
const TABLES: [&str; 3] = ["steady", "altered", "whole"];

pub(super) fn start(bin: &Path) -> Result<Cluster> {
    Cluster::of(3).postgres_bin("n1", bin).postgres_bin("n2", bin).postgres_bin("n3", bin).start()
}

/// Repeats a step in a thread until it is dropped.
struct Repeated(Arc<AtomicBool>, Option<JoinHandle<()>>);

impl Repeated {
    /// Steps fail whenever their node is down.
    fn new(seed: u64, mut step: impl FnMut(&mut Random) -> Result<()> + Send + 'static) -> Self {
        let (stop, mut random) = (Arc::new(AtomicBool::new(false)), Random::new(seed));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                let _ = step(&mut random);
                sleep(limits::POLL);
            }
        });
        Self(stop, Some(thread))
    }
}

impl Drop for Repeated {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
        let _ = self.1.take().map(JoinHandle::join);
    }
}

fn kill_after(command: &mut Command, millis: usize) -> Result<()> {
    let mut child = command.stderr(Stdio::null()).spawn()?;
    sleep(Duration::from_millis(millis as u64));
    child.kill()?;
    Ok(child.wait().map(drop)?)
}

fn statement(random: &mut Random) -> String {
    let (table, id, n) = (TABLES[random.below(3)], random.below(300), random.below(1_000_000));
    let (other, a, b) = (TABLES[1 + random.below(2)], random.below(4), random.below(4));
    match random.below(300) {
        0 | 1 => format!("ALTER TABLE {other} ADD c{a} int"),
        2 => format!("ALTER TABLE {other} ADD c{a} int DEFAULT {n}"),
        3 | 4 => format!("ALTER TABLE {other} DROP c{a}"),
        5 | 6 => format!("ALTER TABLE {other} RENAME c{a} TO c{b}"),
        7 => format!("ALTER TABLE {other} ALTER c{a} TYPE text"),
        8 => format!("ALTER TABLE {other} ALTER n TYPE int USING n + 1"),
        9 => format!("TRUNCATE {other}"),
        10..15 => format!("UPDATE {table} SET n = n + 1"),
        15..45 => format!("UPDATE {other} SET c{a} = {n} WHERE id % 30 = {}", id % 30),
        45..70 => format!("UPDATE {table} SET id = {} WHERE id = {id}", n % 300),
        70..100 => format!("DELETE FROM {table} WHERE id = {id}"),
        100..115 => format!("SAVEPOINT s; DELETE FROM {table} WHERE id = {id}; ROLLBACK TO s"),
        _ => format!(
            "INSERT INTO {table} VALUES ({id}, {n}, {LARGE}) ON CONFLICT (id) DO UPDATE SET n = {n}"
        ),
    }
}

fn gateways(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.nodes().iter().map(|it| it.gateway()).collect()
}

fn writes(cluster: &Cluster, seed: u64) -> Repeated {
    let (gateways, login) = (gateways(cluster), cluster.login().clone());
    Repeated::new(seed, move |random| {
        let mut session = Session::open(gateways[random.below(3)], &login)?;
        for _ in 0..20 {
            let statements: Vec<_> = (0..=random.below(3)).map(|_| statement(random)).collect();
            session.simple(&format!("BEGIN; {}", statements.join("; ")))?;
            session.simple("COMMIT")?;
            sleep(Duration::from_millis(20));
        }
        Ok(())
    })
}

fn consumer(cluster: &Cluster, file: &Path, seed: u64) -> Repeated {
    let (program, file) = (cluster.binary().path().to_owned(), file.to_owned());
    let dirs: Vec<_> = cluster.nodes().iter().map(|it| it.dir().to_owned()).collect();
    Repeated::new(seed, move |random| {
        let mut command = Command::new(&program);
        command.args(["stream", "read", "search", "--output"]).arg(&file);
        // On a busy machine, only a long life finishes a snapshot.
        let longest = [500, 1500, 3000, 15_000][random.below(4)];
        kill_after(command.arg("--dir").arg(&dirs[random.below(3)]), random.below(longest))
    })
}

fn peer(cluster: &Cluster, bin: &Path, file: File) -> Repeated {
    let (gateways, program) = (gateways(cluster), bin.join("pg_recvlogical"));
    Repeated::new(0, move |random| {
        std::io::Write::write_all(&mut &file, b"\n")?;
        let mut tool = postgres::as_postgres(&program)?;
        tool.env("PGPASSWORD", "end-to-end").args([
            "-h",
            "127.0.0.1",
            "-U",
            "postgres",
            "-d",
            "postgres",
        ]);
        tool.args(["-p", &gateways[random.below(3)].port().to_string()]);
        tool.args(["-S", "peer", "--start", "-n", "-f", "-", "-s", "1", "-F", "1"]);
        kill_after(tool.stdout(file.try_clone()?), 4000)
    })
}

/// The changes that `test_decoding` has printed, without repeated and unfinished transactions.
fn changes_of_peer(text: &str) -> Vec<String> {
    let (mut all, mut open, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
    for line in text.lines() {
        let value = |name| {
            line.rsplit_once(name).and_then(|(_, it)| it.split(' ').next()).unwrap_or("null")
        };
        match line.split([' ', ':']).collect::<Vec<_>>()[..] {
            ["BEGIN", ..] => open.clear(),
            ["COMMIT", id] if seen.insert(id) => {
                all.extend(open.iter().map(|it| format!("{id} {it}")))
            }
            ["table", table, "", op, ..] if table.starts_with("public.") => {
                open.push(format!(
                    "{table:?} {:?} {} {}",
                    op.to_lowercase(),
                    value(" id[integer]:"),
                    value(" n[integer]:")
                ));
            }
            _ => {}
        }
    }
    all
}

fn changes_of_stream(events: &[Value]) -> Vec<String> {
    let change = |it: &Value| {
        let n = &it.get("after").unwrap_or(&it["before"])["n"];
        format!("{} {} {} {} {n}", it["transaction"], it["table"], it["op"], it["key"]["id"])
    };
    events.iter().filter(|it| it["seq"].is_number()).map(change).collect()
}

fn wait_carried(cluster: &Cluster) -> Result<String> {
    cluster.wait_healthy()?;
    cluster.wait_until(READY, "both standbys have both slots", || {
        let writer = cluster.writer()?;
        let carried = cluster.command(&writer, &["slots"]).ok()?["carried"].to_string();
        (carried.matches("\"ready\"").count() == 4).then_some(writer)
    })
}

/// Completes the consumer's file, compares its tables with the writer's, and returns its events.
fn check(cluster: &Cluster, file: &Path) -> Result<Vec<Value>> {
    // New columns are announced before the next row.
    for table in TABLES {
        sql(
            cluster,
            &format!("INSERT INTO {table} VALUES (-1, 0) ON CONFLICT (id) DO UPDATE SET n = 0"),
        )?;
    }
    cluster.command(
        "n1",
        &["stream", "read", "search", "--no-follow", "--output", &file.to_string_lossy()],
    )?;
    let events = std::fs::read_to_string(file)?
        .lines()
        .map(str::parse)
        .collect::<Result<Vec<Value>, _>>()?;
    let mut replica = Replica::default();
    replica.take(&events);
    TABLES.iter().try_for_each(|it| replica.check(cluster, it, it))?;
    Ok(events)
}

#[test]
#[ignore = "long, 3 min"]
fn a_killed_consumer_rebuilds_the_tables_across_failovers() -> Result<()> {
    let scenario = Scenario::new(
        "three failovers and a switchover: the tables are exact, and pg_recvlogical agrees",
    );
    let bin = postgres::bin_dir()?;
    let mut cluster = start(&bin)?;
    for table in TABLES {
        let create = format!("CREATE TABLE {table} (id int PRIMARY KEY, n int, body text)");
        sql(&cluster, &format!("{create}; INSERT INTO {table} SELECT generate_series(1, 100), 0"))?;
    }
    sql(&cluster, "ALTER TABLE whole REPLICA IDENTITY FULL")?;
    cluster.command(
        "n1",
        &["slots", "adopt", "peer", "--owner", "o", "--consumer", "c", "--max-bytes", "4GB"],
    )?;
    sql(&cluster, "SELECT pg_create_logical_replication_slot('peer', 'test_decoding')")?;
    let (file, heard) = (cluster.dir().join("events"), cluster.dir().join("heard"));
    let _peer = peer(&cluster, &bin, File::create(&heard)?);
    Consumer::create(&cluster, "search", &TABLES.join(","), &[])?;
    let mut events = Vec::new();
    for round in 0..4 {
        let running = [
            writes(&cluster, round),
            writes(&cluster, 10 + round),
            consumer(&cluster, &file, round),
        ];
        sleep(Duration::from_secs(5));
        let old = wait_carried(&cluster)?;
        if round == 2 {
            cluster.command_until_done(&old, &["switchover"])?;
        } else {
            cluster.kill_quorate(&old)?;
            cluster.wait_other_writer(&old)?;
            cluster.restart(&old)?;
        }
        let new = wait_carried(&cluster)?;
        drop(running);
        events = check(&cluster, &file)?;
        scenario.step(format!("from {old} to {new}: exact after {} events", events.len()));
    }
    let count = |op: &str| events.iter().filter(|it| it["op"] == op).count();
    ensure!(events.iter().filter(|it| it["tables"][0] == "public.steady").count() == 1);
    let ours = changes_of_stream(&events);
    let theirs =
        cluster.wait_until(limits::RECOVER, "pg_recvlogical has the last change", || {
            Some(changes_of_peer(&std::fs::read_to_string(&heard).ok()?))
                .filter(|it| it.last() == ours.last())
        })?;
    // The peer also has the changes from before the snapshot.
    let differing = ours.iter().rev().zip(theirs.iter().rev()).find(|(a, b)| a != b);
    ensure!(ours.len() > 100 && theirs.ends_with(&ours), "{} changes, {differing:?}", ours.len());
    scenario.step(format!(
        "{} equal changes, {} connections, {} snapshots",
        ours.len(),
        count("start"),
        count("snapshot")
    ));
    cluster.check_logs()
}

#[test]
#[ignore = "long"]
fn a_lost_slot_is_a_gap_with_a_new_snapshot_on_offer() -> Result<()> {
    let _scenario = Scenario::new("no standby carries the slot, and the writer changes");
    let mut cluster = Cluster::of(3).start()?;
    sql(&cluster, "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")?;
    let old = cluster.wait_writer()?;
    let consumer = Consumer::create(&cluster, "search", "t", &[])?;
    let report = super::report(&cluster, "search").context("no report")?;
    let slot = report["slot"].as_str().context("no slot")?;
    cluster.command(&old, &["slots", "adopt", slot, "--carry", "false"])?;
    let token = last_token(&consumer.read(&cluster, "")?)?;
    sql(&cluster, "INSERT INTO t VALUES (2)")?;
    cluster.stop_quorate(&old)?;
    let new = cluster.wait_other_writer(&old)?;
    cluster.refuses(
        &new,
        &["stream", "read", "search", "--after", &token],
        &["has a gap after", "quorate stream reset search"],
    )?;
    wait_finding(&cluster, "stream-gap")?;
    consumer.is_rejected(&cluster, "", 410, "lost_at")?;
    ensure!(consumer.request(&cluster, "/reset", "", "{}")?.0 == 200);
    consumer.is_rejected(&cluster, &format!("after={token}"), 410, "was reset")?;
    let mut replica = Replica::default();
    replica.take(&consumer.read(&cluster, "")?);
    replica.check(&cluster, "t", "t")?;
    cluster.restart(&old)?;
    let (socket, slots) = (
        cluster.node(&old)?.socket_dir(),
        "SELECT count(*) FROM pg_replication_slots WHERE slot_name ~ 'stream'",
    );
    let swept = cluster.wait_until(limits::RECOVER, "no slot is left", || {
        local::one(&socket, slots).ok().filter(|it| it == "0")
    });
    swept.context("the former writer keeps WAL").and_then(|_| cluster.check_logs())
}
