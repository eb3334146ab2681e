//! Three regions write under random faults. `QUORATE_E2E_REGION_SECONDS` sets the duration (default
//! 45), and `QUORATE_E2E_SEED` the seed (default 1). `tools/regions/verdict.sh` gives the verdict.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::random::Random;
use quorate_e2e::regions::{Region, Regions};
use quorate_e2e::wire::Session;
use quorate_e2e::workload::Login;
use quorate_e2e::{Builder, Cluster, Scenario, limits, postgres};

use super::newest;
use crate::common::wait_alert;

/// `overwritten` has the value that each update or delete of `hot` has seen.
const SCHEMA: &str = "
    CREATE TABLE events (id bigint PRIMARY KEY);
    CREATE TABLE hot (id int PRIMARY KEY, v bigint NOT NULL);
    CREATE TABLE overwritten (id bigint PRIMARY KEY, previous bigint NOT NULL);
    CREATE TABLE counter (id int PRIMARY KEY, n bigint NOT NULL);
    CREATE TABLE users (id bigint PRIMARY KEY, mail text NOT NULL UNIQUE)";
const RULES: &str = r#"
    "public.events" = { writes = "anywhere", conflict = "latest" }
    "public.hot" = { writes = "anywhere", conflict = "latest" }
    "public.overwritten" = { writes = "anywhere", conflict = "latest" }
    "public.counter" = { writes = "anywhere", conflict = "merge", merge = { n = "counter" } }
    "public.users" = { writes = "anywhere", conflict = "latest" }"#;
const TABLES: &str = "events hot overwritten counter users";

const NAMES: [&str; 3] = ["us", "eu", "ap"];
/// The region whose PostgreSQL has a clock that is 2 s ahead.
const AHEAD: &str = "ap";
const CLIENTS_PER_REGION: usize = 2;
const HOT_ROWS: usize = 5;
/// Pause between two writes of a client.
const PAUSE: Duration = Duration::from_millis(80);
/// The promise: regions are equal this long after the last write.
const EQUAL_WITHIN: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
enum Fault {
    CutOff,
    OneWayCut,
    KillWriter,
    KillWriterWhileCutOff,
    KillWriterWhilePeerIsCutOff,
}

const FAULTS: [Fault; 5] = [
    Fault::CutOff,
    Fault::OneWayCut,
    Fault::KillWriter,
    Fault::KillWriterWhileCutOff,
    Fault::KillWriterWhilePeerIsCutOff,
];

/// A write that may have committed: a line of the ledger.
struct Write {
    table: &'static str,
    value: u64,
    is_acknowledged: bool,
}

#[test]
#[ignore = "long, alone, faketime, 2 min"]
fn three_regions_end_equal_after_faults() -> Result<()> {
    let (seconds, seed) =
        (setting("QUORATE_E2E_REGION_SECONDS", 45)?, setting("QUORATE_E2E_SEED", 1)?);
    let scenario = Scenario::new(
        "three regions of three nodes write the same rows under partitions, killed writers and a \
         wrong clock: they end equal, and no acknowledged write is lost without a record",
    );
    let programs = tempfile::tempdir()?;
    let builders = [Cluster::of(3), newest(3)?, clock_ahead(programs.path())?];
    let mut regions = Regions::start(SCHEMA, RULES, NAMES.into_iter().zip(builders).collect())?;
    regions["us"].run("INSERT INTO counter VALUES (1, 0)")?;
    regions.wait_for("SELECT count(*) FROM counter", "1")?;
    for region in regions.all.iter().filter(|region| region.name != AHEAD) {
        check_clock_report(region)?;
        check_clock_alert(region)?;
    }

    scenario.step(format!("{seconds} s of faults with seed {seed}"));
    let mut random = Random::new(seed);
    let (faults, writes) = while_writing(&mut regions, random.number(), |regions| {
        let faults = inject_faults(&scenario, regions, &mut random, seconds)?;
        regions.all.iter().try_for_each(|region| region.cluster.wait_healthy().map(drop))?;
        Ok(faults)
    })?;
    scenario.step("all nodes are back, and the writes have stopped");
    let until_equal = time_until_equal(&regions)?;
    print_figures(&scenario, &regions, &writes)?;
    scenario.step(format!("{faults} faults; {until_equal:.1?} until equal"));

    let ledger = regions["us"].cluster.dir().join("ledger.csv").display().to_string();
    let line = |w: &Write| format!("{},{},{}\n", w.table, w.value, w.is_acknowledged);
    fs::write(&ledger, writes.iter().map(line).collect::<String>())?;
    scenario.step(regions.script("verdict.sh", &ledger)?);
    regions.check(TABLES)?;
    check_verdict_finds_damage(&scenario, &regions, &ledger)?;
    // The default run also serves debug builds on busy machines, which prove no speed.
    let is_timed = std::env::var_os("QUORATE_E2E_REGION_SECONDS").is_some();
    ensure!(
        !is_timed || until_equal <= EQUAL_WITHIN,
        "the regions were equal only after {until_equal:.1?}"
    );
    Ok(())
}

fn setting(name: &str, default: u64) -> Result<u64> {
    std::env::var(name)
        .map_or(Ok(default), |text| text.parse().with_context(|| format!("{name}={text}")))
}

/// A cluster whose PostgreSQL has a clock that is 2 s ahead. Quorate starts `postgres` with an
/// empty environment, so `dir` gets a wrapper, and links to the other programs.
fn clock_ahead(dir: &Path) -> Result<Builder> {
    ensure!(Path::new("/usr/bin/faketime").exists(), "install the package faketime");
    let script = "export LD_PRELOAD='/usr/$LIB/faketime/libfaketime.so.1' FAKETIME=+2 \
                  FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_DISABLE_SHM=1; exec \"$real\" \"$@\"";
    postgres::replace_program(dir, &postgres::bin_dir()?, "postgres", script)?;
    Ok((1..=3).fold(Cluster::of(3), |builder, n| builder.postgres_bin(&format!("n{n}"), dir)))
}

fn check_clock_report(region: &Region) -> Result<()> {
    let what = format!("{} reports that the clock of {AHEAD} is 2 s ahead", region.name);
    region.cluster.wait_until(limits::RECOVER, &what, || {
        let ahead = region.command(&["status"]).ok()?["peers"][AHEAD]["clock_ahead_ms"].as_i64()?;
        (1800..=2200).contains(&ahead).then_some(())
    })
}

fn check_clock_alert(region: &Region) -> Result<()> {
    wait_alert(&region.cluster, "n1", &format!("region-clock/{AHEAD}"), true)
}

/// Injects faults for so many seconds, and each kind at least once. Returns their number.
fn inject_faults(
    scenario: &Scenario,
    regions: &mut Regions,
    random: &mut Random,
    seconds: u64,
) -> Result<usize> {
    let (begun, mut count, mut remaining) = (Instant::now(), 0, Vec::new());
    while begun.elapsed().as_secs() < seconds || count < FAULTS.len() {
        if remaining.is_empty() {
            remaining.extend(FAULTS);
        }
        let fault = remaining.swap_remove(random.below(remaining.len()));
        let at = random.below(3);
        let (name, peer) = (NAMES[at], NAMES[(at + 1 + random.below(2)) % 3]);
        // A run of ten minutes has partitions of up to a minute.
        let time = Duration::from_millis(random.between(2000, (seconds * 100).max(8000)));
        count += 1;
        scenario
            .step(format!("fault {count}: {fault:?} in {name} for {time:.1?}; the peer is {peer}"));
        inject(regions, fault, name, peer, time).with_context(|| format!("fault {count}"))?;
        // The next fault often begins before the regions have caught up.
        sleep(Duration::from_millis(random.between(0, 4000)));
    }
    Ok(count)
}

fn inject(
    regions: &mut Regions,
    fault: Fault,
    name: &str,
    peer: &str,
    time: Duration,
) -> Result<()> {
    let end = Instant::now() + time;
    match fault {
        Fault::CutOff | Fault::KillWriterWhileCutOff => regions.cut_off(name),
        Fault::KillWriterWhilePeerIsCutOff => regions.cut_off(peer),
        Fault::OneWayCut => regions.cut(name, peer),
        Fault::KillWriter => {}
    }
    let cluster = &mut regions.get_mut(name)?.cluster;
    let mut killed = None;
    if !matches!(fault, Fault::CutOff | Fault::OneWayCut) {
        let writer = cluster.wait_healthy()?.writer.context("no writer")?;
        cluster.kill_quorate(&writer)?;
        cluster.wait_other_writer(&writer)?;
        killed = Some(writer);
    }
    sleep(end.saturating_duration_since(Instant::now()));
    killed.map_or(Ok(()), |writer| cluster.restart(&writer))?;
    regions.heal();
    Ok(())
}

/// Runs `work` while clients write in all regions. Returns its result and the writes.
fn while_writing<T>(
    regions: &mut Regions,
    seed: u64,
    work: impl FnOnce(&mut Regions) -> Result<T>,
) -> Result<(T, Vec<Write>)> {
    let (is_over, begun) = (&AtomicBool::new(false), Instant::now());
    let targets = regions.all.iter().map(|region| (region.gateways.clone(), region.login()));
    let targets: Vec<_> = targets.flat_map(|target| vec![target; CLIENTS_PER_REGION]).collect();
    std::thread::scope(|scope| {
        let start = |(number, (gateways, login))| {
            let random = Random::new(seed ^ number);
            let client = Client { gateways, login, random, begun, value: number * 1_000_000_000 };
            scope.spawn(move || client.run(is_over))
        };
        let clients: Vec<_> = (1..).zip(targets).map(start).collect();
        let worked = work(regions);
        is_over.store(true, Ordering::Relaxed);
        let writes: Vec<_> =
            clients.into_iter().map(|c| c.join().expect("a client panicked")).collect();
        let worked = worked?;
        let has_written = |writes: &Vec<Write>| writes.iter().any(|write| write.is_acknowledged);
        ensure!(writes.iter().all(has_written), "a client has no acknowledged write");
        Ok((worked, writes.into_iter().flatten().collect()))
    })
}

struct Client {
    gateways: Vec<SocketAddr>,
    login: Login,
    random: Random,
    begun: Instant,
    /// The value of the last write. No two writes have the same value.
    value: u64,
}

impl Client {
    fn run(mut self, is_over: &AtomicBool) -> Vec<Write> {
        let (mut writes, mut session) = (Vec::new(), None);
        while !is_over.load(Ordering::Relaxed) {
            sleep(PAUSE);
            let gateway = *self.random.pick(&self.gateways);
            let Some(mut open) =
                session.take().or_else(|| Session::open(gateway, &self.login).ok())
            else {
                continue;
            };
            let (table, sql) = self.next_statement();
            let answer = open.simple(&sql).and_then(|answer| answer.ok());
            // After an error, the outcome is unknown.
            let write = Write { table, value: self.value, is_acknowledged: answer.is_ok() };
            let has_no_row = |tag: &String| tag.ends_with(" 0");
            if !answer.as_ref().is_ok_and(|answer| answer.tags().iter().any(has_no_row)) {
                writes.push(write);
            }
            session = answer.is_ok().then_some(open);
        }
        writes
    }

    /// A statement that writes one row or none, and the table that must keep its value.
    fn next_statement(&mut self) -> (&'static str, String) {
        self.value += 1;
        let (v, key) = (self.value, self.random.below(HOT_ROWS));
        // All regions use the same address for a second.
        let mail = self.begun.elapsed().as_secs();
        let record = format!("INSERT INTO overwritten SELECT {v}, v FROM seen");
        match self.random.below(10) {
            0 | 1 => ("events", format!("INSERT INTO events VALUES ({v})")),
            2 | 3 => ("counter", "UPDATE counter SET n = n + 1 WHERE id = 1".to_owned()),
            4 => ("users", format!("INSERT INTO users VALUES ({v}, '{mail}@x') ON CONFLICT DO NOTHING")),
            5 => ("hot", format!("INSERT INTO hot VALUES ({key}, {v}) ON CONFLICT DO NOTHING")),
            6 => ("overwritten", format!("WITH seen AS (DELETE FROM hot WHERE id = {key} RETURNING v) {record}")),
            _ => (
                "hot",
                format!(
                    "WITH locked AS (SELECT * FROM hot WHERE id = {key} FOR UPDATE),
                     seen AS (UPDATE hot SET v = {v} FROM locked WHERE hot.id = locked.id RETURNING locked.v) {record}"
                ),
            ),
        }
    }
}

/// Polls checksums in open sessions, because a run of the script takes seconds on a busy machine.
/// Waits longer than the promise, to distinguish a slow region from a diverged one.
fn time_until_equal(regions: &Regions) -> Result<Duration> {
    let begun = Instant::now();
    let checksum = |table| format!("(SELECT sum(hashtext(t::text)) FROM {table} t)");
    let sql = format!(
        "SELECT ({})::text",
        TABLES.split(' ').map(checksum).collect::<Vec<_>>().join(", ")
    );
    let mut sessions = regions.all.iter().map(Region::session).collect::<Result<Vec<_>>>()?;
    loop {
        let sums = sessions.iter_mut().map(|it| it.value(&sql)).collect::<Result<Vec<_>>>()?;
        if sums.iter().all(|sum| *sum == sums[0]) || begun.elapsed() > limits::REJOIN {
            return Ok(begun.elapsed());
        }
        sleep(4 * limits::POLL);
    }
}

fn print_figures(scenario: &Scenario, regions: &Regions, writes: &[Write]) -> Result<()> {
    let acknowledged = writes.iter().filter(|write| write.is_acknowledged).count();
    let unknown = writes.len() - acknowledged;
    scenario.step(format!("{acknowledged} acknowledged writes, {unknown} with an unknown outcome"));
    for region in &regions.all {
        let figures = region.value(
            "SELECT format('PostgreSQL %s, %s conflicts, %s parked rows', current_setting('server_version_num'),
                 (SELECT count(*) FROM quorate.conflict), (SELECT count(*) FROM quorate.parked))",
        )?;
        let logs = region
            .cluster
            .nodes()
            .iter()
            .map(|node| node.log().matches("the stream has a gap").count());
        scenario.step(format!(
            "{}: {figures}, {} copies after a gap",
            region.name,
            logs.sum::<usize>()
        ));
    }
    Ok(())
}

/// Damages all regions alike, so that only the ledger reveals the damage.
fn check_verdict_finds_damage(scenario: &Scenario, regions: &Regions, ledger: &str) -> Result<()> {
    regions["us"].run(
        "DELETE FROM events WHERE id IN (SELECT id FROM events ORDER BY id LIMIT 20);
         DELETE FROM users WHERE id IN (SELECT id FROM users ORDER BY id LIMIT 20);
         UPDATE overwritten SET previous = 0 WHERE id IN (SELECT id FROM overwritten ORDER BY id DESC LIMIT 200);
         UPDATE counter SET n = n / 2",
    )?;
    regions.wait_streams()?;
    let verdict =
        regions.script("verdict.sh", ledger).err().context("the script has missed the damage")?;
    scenario.step(format!("after deliberate damage:\n{verdict}"));
    for words in ["events LOST", "users LOST", "hot LOST", "hot NEVER WRITTEN", "counter WRONG"] {
        ensure!(verdict.to_string().contains(words), "the verdict lacks {words:?}");
    }
    Ok(())
}
