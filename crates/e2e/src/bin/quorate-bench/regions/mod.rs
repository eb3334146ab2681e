//! Measures regions, and PostgreSQL's own subscription between the same servers.

use std::process::Child;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{ScopedJoinHandle, scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::postgres;
use quorate_e2e::regions::{DATABASE, Region};
use rustix::process::Pid;

use self::rig::{BIG, Rig, Subscription, Way, run_long, wait};
use crate::Build;
use crate::failover::machine;
use crate::gateway::meter::{forget_peak, peak, resident};
use crate::table::{markdown, seconds};

mod costs;
mod rig;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    build: Build,
    /// Measure only these parts, such as `apply,lag`.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
    /// Thousands of rows in the tables that are updated.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    thousands: u64,
    /// Single-row transactions in a backlog.
    #[arg(long, default_value_t = 50_000)]
    singles: u64,
    /// Transactions of 1000 rows in a backlog.
    #[arg(long, default_value_t = 200)]
    batches: u64,
    /// Transactions a second in each direction, for the replication lag.
    #[arg(long, default_value_t = 2000)]
    rate: u32,
    /// Seconds of each measurement of the replication lag, and of the writes before the join.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Size of the large transaction, and of the table that the joining region copies.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    megabytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Speed at which a backlog is applied.
    Apply,
    /// Replication lag under load in both directions.
    Lag,
    /// Memory for one large transaction.
    Memory,
    /// A third region joins while the others write.
    Join,
    /// Processor time beside pglogical, which must be installed. Runs only with `--only costs`.
    Costs,
}

/// Pause between two probes, and between two writes during the join.
const PAUSE: Duration = Duration::from_millis(10);
const SETUP: &str = "Each region is one node. The subscription has tables of the same shape that regions do not \
     exchange, with the default REPLICA IDENTITY and `synchronous_commit = off`. Both streams pass \
     the source's gateway and a TCP relay. A backlog is timed from its first to its last applied \
     row. For the stream alone, pg_recvlogical discards the changes.";

type Rows = Vec<Vec<String>>;

pub(crate) fn run(options: &Options) -> Result<()> {
    let mut rig = Rig::start(&options.build, options.thousands * 1000)?;
    let version = rig.regions["us"].value("SHOW server_version")?;
    println!("{}; PostgreSQL {version}; {}\n\n{SETUP}\n", machine()?, rig.version()?);
    if options.only.contains(&Part::Costs) {
        println!("{}", markdown(&costs::HEAD, &costs::measure(&rig, options)?));
    }
    for part in [Part::Apply, Part::Lag, Part::Memory, Part::Join] {
        let rows = match part {
            _ if !options.only.is_empty() && !options.only.contains(&part) => continue,
            Part::Costs => continue,
            Part::Apply => apply(&rig, options),
            Part::Lag => lag(&rig, options),
            Part::Memory => memory(&rig, options),
            Part::Join => join(&mut rig, options),
        }?;
        let head = [&format!("{part:?}").to_lowercase(), "Quorate", "subscription", "target"];
        println!("{}", markdown(&head, &rows));
    }
    rig.catch_up()?;
    let compared = rig.regions.compare("exchanged_us exchanged_eu exchanged_big")?;
    println!("All regions are equal by tools/regions/equal.sh:\n\n```\n{compared}```");
    Ok(())
}

fn row(what: &str, [ours, theirs]: [String; 2], target: &str) -> Vec<String> {
    vec![what.to_owned(), ours, theirs, target.to_owned()]
}

fn apply(rig: &Rig, options: &Options) -> Result<Rows> {
    let Options { thousands, singles, batches, .. } = *options;
    let single = format!("UPDATE $table SET n = n + 1 WHERE id = 1 + i * 7919 % {thousands}000");
    let first = format!("1 + i % {thousands} * 1000");
    let updates = format!("UPDATE $table SET n = n + 1 WHERE id BETWEEN {first} AND {first} + 999");
    let inserts = format!(
        "INSERT INTO $table SELECT ({thousands} + i) * 1000 + k, 0, md5(k::text)
         FROM generate_series(1, 1000) k"
    );
    let cases = [
        ("one update", singles, 1, single, "0.8"),
        ("1000 updates", batches, 1000, updates, "1.1"),
        ("1000 inserts", batches, 1000, inserts, "1.1"),
    ];
    let mut table = Rows::new();
    for (what, count, rows, statement, target) in cases {
        let speed = |time: Duration| (count * rows) as f64 / time.as_secs_f64();
        let ours = speed(backlog(rig, Way::Exchanged, count, &statement)?);
        let (theirs, alone) = rig.stream_again(|| backlog(rig, Way::Native, count, &statement))?;
        let (theirs, alone) = (speed(theirs), speed(alone));
        let ratio = |speed: f64| format!("{speed:.0} rows/s, {:.2} ×", speed / theirs);
        let (cells, target) = ([ratio(ours), format!("{theirs:.0} rows/s")], format!("{target} ×"));
        table.push(row(&format!("{count} transactions of {what}"), cells, &target));
        table.push(row("the subscription's stream alone", [String::new(), ratio(alone)], ""));
    }
    Ok(table)
}

/// Commits the statement `count` times while the stream is stopped. Returns the time to apply them.
fn backlog(rig: &Rig, way: Way, count: u64, statement: &str) -> Result<Duration> {
    let (us, eu, table) = (&rig.regions["us"], &rig.regions["eu"], way.table("us"));
    let subscription = way.subscribe(us, eu, &table)?;
    match &subscription {
        Some(subscription) => subscription.disable()?,
        None => rig.stop_stream()?,
    }
    let mark = format!("UPDATE {table} SET n = n + 1 WHERE id = 0 RETURNING n");
    let (first, statement) = (us.value(&mark)?, statement.replace("$table", &table));
    run_long(
        us,
        &format!(
            "DO $$ DECLARE i bigint := 0; BEGIN
             WHILE i < {count} LOOP {statement}; COMMIT; i := i + 1; END LOOP; END $$"
        ),
    )?;
    let last = us.value(&mark)?;
    match &subscription {
        Some(subscription) => rig.catch_up().and_then(|()| subscription.enable())?,
        None => rig.regions.heal(),
    }
    let applied = |mark: &str| wait(eu, &format!("SELECT n >= {mark} FROM {table} WHERE id = 0"));
    let begun = applied(&first)?;
    let time = applied(&last)? - begun;
    rig.catch_up()?;
    Ok(time)
}

fn lag(rig: &Rig, options: &Options) -> Result<Rows> {
    let (us, eu) = (&rig.regions["us"], &rig.regions["eu"]);
    let measure = |way: Way| -> Result<[String; 3]> {
        let _streams =
            [way.subscribe(us, eu, &way.table("us"))?, way.subscribe(eu, us, &way.table("eu"))?];
        let (there, back) = scope(|scope| {
            let back = scope.spawn(|| probe(eu, us, way, options));
            (probe(us, eu, way, options), joined(back))
        });
        let ((there, mut lags), (back, more)) = (there?, back?);
        lags.extend(more);
        rig.catch_up()?;
        Ok([format!("{there:.0} and {back:.0}"), percentile(&lags, 50), percentile(&lags, 99)])
    };
    let (ours, theirs) = (measure(Way::Exchanged)?, measure(Way::Native)?);
    let cells = |i: usize| [ours[i].clone(), theirs[i].clone()];
    Ok(vec![
        row(
            "transactions a second reached, in each direction",
            cells(0),
            &options.rate.to_string(),
        ),
        row(&format!("p50 of a probe row that is read every {PAUSE:?}"), cells(1), ""),
        row("p99", cells(2), "below 500 ms"),
    ])
}

/// Loads the source. Returns the rate reached, and the replication lag of each probe.
fn probe(
    source: &Region,
    target: &Region,
    way: Way,
    options: &Options,
) -> Result<(f64, Vec<Duration>)> {
    let table = way.table(&source.name);
    let (mut writer, mut reader) = (source.session()?, target.session()?);
    let updates = || -> Result<f64> {
        Ok(source.value(&format!("SELECT sum(n) FROM {table} WHERE id > 0"))?.parse()?)
    };
    let (before, begun) = (updates()?, Instant::now());
    let mut load = pgbench(source, &table, options)?;
    let (mut sent, mut lags) = (Vec::<(u64, Instant)>::new(), Vec::new());
    while load.try_wait()?.is_none() || lags.len() < sent.len() {
        ensure!(begun.elapsed() < rig::LIMIT, "{} does not catch up", target.name);
        if load.try_wait()?.is_none() {
            let n =
                writer.value(&format!("UPDATE {table} SET n = n + 1 WHERE id = 0 RETURNING n"))?;
            sent.push((n.parse()?, Instant::now()));
        }
        sleep(PAUSE);
        let seen: u64 = reader.value(&format!("SELECT n FROM {table} WHERE id = 0"))?.parse()?;
        let arrived = sent[lags.len()..].iter().take_while(|(n, _)| *n <= seen);
        lags.extend(arrived.map(|(_, at)| at.elapsed()));
    }
    ensure!(load.wait()?.success(), "pgbench has failed in {}", source.name);
    Ok(((updates()? - before) / options.seconds as f64, lags))
}

/// Updates single rows through the private socket, without the gateway. Fewer clients would wait for
/// the disk, and miss the rate.
fn pgbench(region: &Region, table: &str, options: &Options) -> Result<Child> {
    let (script, rows) = (region.cluster.dir().join("load.sql"), options.thousands * 1000);
    let update =
        format!("\\set id random(1, {rows})\nUPDATE {table} SET n = n + 1 WHERE id = :id\n");
    std::fs::write(&script, update)?;
    let mut command = postgres::program("pgbench")?;
    command.args(["-n", "-M", "prepared", "-c", "16", "-U", "postgres", "-p", "5432", "-h"]);
    command.arg(region.cluster.nodes()[0].socket_dir()).arg("-f").arg(script);
    command.args(["-R", &options.rate.to_string(), "-T", &options.seconds.to_string(), DATABASE]);
    command.spawn().context("cannot run pgbench")
}

fn memory(rig: &Rig, options: &Options) -> Result<Rows> {
    let (us, eu) = (&rig.regions["us"], &rig.regions["eu"]);
    let measure = |way: Way| -> Result<(String, String)> {
        let table = way.table(BIG);
        let subscription = way.subscribe(us, eu, &table)?;
        let pid = match &subscription {
            Some(_) => Pid::from_raw(eu.value("SELECT pid FROM pg_stat_subscription")?.parse()?),
            None => eu.cluster.nodes()[0].pid(),
        };
        let pid = pid.context("no process applies the stream")?;
        forget_peak(pid)?;
        let before = resident(pid)?;
        rig.fill(way, options.megabytes)?;
        let committed = Instant::now();
        let applied = wait(eu, &format!("SELECT EXISTS (SELECT FROM {table} WHERE id = 1)"))?;
        let growth = peak(pid)?.saturating_sub(before) as f64 / 1e6;
        rig.catch_up()?;
        Ok((format!("{growth:.1} MB"), seconds(applied - committed)))
    };
    let (ours, theirs) = (measure(Way::Exchanged)?, measure(Way::Native)?);
    let growth = [ours.0, format!("{}, with shared buffers", theirs.0)];
    let what =
        format!("one transaction of {} MB: growth of the applying process", options.megabytes);
    Ok(vec![
        row(&what, growth, "at most 100 MB"),
        row("from commit to visible", [ours.1, theirs.1], ""),
    ])
}

fn join(rig: &mut Rig, options: &Options) -> Result<Rows> {
    [Way::Exchanged, Way::Native]
        .into_iter()
        .try_for_each(|way| rig.fill(way, options.megabytes))?;
    rig.connect_third()?;
    let regions = &rig.regions;
    let (us, ap) = (&regions["us"], &regions["ap"]);
    let (_, before) = while_writing(rig, || {
        sleep(Duration::from_secs(options.seconds));
        Ok(())
    })?;
    let pid = ap.cluster.nodes()[0].pid().context("ap does not run")?;
    forget_peak(pid)?;
    let memory = resident(pid)?;
    let ours = while_writing(rig, || rig.join_third())?;
    let growth = format!("{:.1} MB", peak(pid)?.saturating_sub(memory) as f64 / 1e6);
    let theirs = while_writing(rig, || {
        let _copy = Subscription::create(us, ap, &Way::Native.table(BIG), true)?;
        wait(ap, "SELECT bool_and(srsubstate IN ('s', 'r')) FROM pg_subscription_rel").map(drop)
    })?;
    let ratio = ours.0.as_secs_f64() / theirs.0.as_secs_f64();
    let writes =
        |times: &[Duration]| format!("{}, {}", percentile(times, 99), percentile(times, 100));
    let what = format!(
        "copy {} MB; Quorate also restarts the server, and copies the small tables",
        options.megabytes
    );
    Ok(vec![
        row(&what, [format!("{}, {ratio:.2} ×", seconds(ours.0)), seconds(theirs.0)], "1.5 ×"),
        row("growth of the joining region's process", [growth, String::new()], "at most 100 MB"),
        row(
            "writes in the other regions before: p99, longest",
            [writes(&before), writes(&before)],
            "",
        ),
        row(
            "writes meanwhile: p99, longest",
            [writes(&ours.1), writes(&theirs.1)],
            "no write is held",
        ),
    ])
}

/// Runs `work` while the first two regions write. Returns its duration, and that of each write.
fn while_writing(
    rig: &Rig,
    work: impl FnOnce() -> Result<()>,
) -> Result<(Duration, Vec<Duration>)> {
    let is_over = AtomicBool::new(false);
    let write = |region: &Region| -> Result<Vec<Duration>> {
        let (mut session, mut times) = (rig::session(region)?, Vec::new());
        let table = Way::Exchanged.table(&region.name);
        while !is_over.load(Ordering::Relaxed) {
            let (id, begun) = (1 + times.len() % 1000, Instant::now());
            session.simple(&format!("UPDATE {table} SET n = n + 1 WHERE id = {id}"))?.ok()?;
            times.push(begun.elapsed());
            sleep(PAUSE);
        }
        Ok(times)
    };
    scope(|scope| {
        let [us, eu] = ["us", "eu"].map(|name| scope.spawn(|| write(&rig.regions[name])));
        let begun = Instant::now();
        let time = work().map(|()| begun.elapsed());
        is_over.store(true, Ordering::Relaxed);
        Ok((time?, [joined(us)?, joined(eu)?].concat()))
    })
}

fn joined<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().expect("a client panicked")
}

fn percentile(times: &[Duration], percent: usize) -> String {
    let mut sorted = times.to_vec();
    sorted.sort();
    let time = sorted.get(sorted.len() * percent / 100).or(sorted.last());
    format!("{:.1} ms", time.copied().unwrap_or_default().as_secs_f64() * 1000.0)
}
