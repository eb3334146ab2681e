//! Faults at each step of `quorate region migrate`.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_e2e::regions::{Region, Regions};
use quorate_e2e::wire::Session;
use quorate_e2e::{Cluster, Scenario};

use super::{lose_slot, pair, trio};

const SCHEMA: &str = "CREATE TABLE ledger (id bigserial PRIMARY KEY, n int NOT NULL DEFAULT 0)";

#[derive(Debug, Clone, Copy)]
enum Step {
    /// A transaction in eu keeps the migration from running.
    Draining,
    /// The command has changed the type, but not committed.
    Changing,
    /// The command has committed, and a reader in eu keeps the change from being applied.
    Applying,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Partition,
    KillCommand,
    KillWriter(&'static str),
    /// eu loses its stream from us, and with it the migration's rows.
    LoseSlot,
}

/// Inserts rows until told to stop, and tolerates all errors. Returns the acknowledged keys.
fn insert(
    address: std::net::SocketAddr,
    login: &quorate_e2e::workload::Login,
    is_over: &AtomicBool,
) -> BTreeSet<String> {
    let (mut keys, mut session) = (BTreeSet::new(), None);
    while !is_over.load(Ordering::Relaxed) {
        session = session.or_else(|| Session::open(address, login).ok());
        match session.as_mut().map(|it| it.simple("INSERT INTO ledger DEFAULT VALUES RETURNING id"))
        {
            Some(Ok(answer)) if answer.error().is_none() => keys.extend(answer.value()),
            Some(Ok(_)) => {}
            Some(Err(_)) | None => session = None,
        }
        sleep(Duration::from_millis(30));
    }
    keys
}

fn open_transaction(region: &Region, sql: &str) -> Result<Session> {
    let mut session = region.session()?;
    session.simple(&format!("BEGIN; {sql}"))?.ok()?;
    Ok(session)
}

/// Runs a migration up to a step, injects a fault, and waits until all regions write again.
fn interrupt(regions: &mut Regions, round: usize, step: Step, fault: Fault) -> Result<()> {
    let to = ["bigint", "int"][round % 2];
    let sql = format!(
        "BEGIN; UPDATE ledger SET n = n + 1; ALTER TABLE ledger ALTER n TYPE {to}; SELECT pg_sleep(1); COMMIT"
    );
    let blocker = match step {
        Step::Draining => {
            Some(open_transaction(&regions["eu"], "INSERT INTO ledger DEFAULT VALUES")?)
        }
        Step::Changing => None,
        Step::Applying => Some(open_transaction(&regions["eu"], "TABLE ledger")?),
    };
    let mut command = regions["us"].migration(&[], &format!("psql -Xqc '{sql}'"))?;
    let mut command = command.stdout(Stdio::null()).spawn()?;
    let sleeps = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query LIKE 'BEGIN%'";
    match step {
        Step::Draining => regions["eu"].wait_for("SELECT quorate.is_holding()", "t")?,
        Step::Changing | Step::Applying => regions["us"].wait_for(sleeps, "1")?,
    }
    if let Step::Applying = step {
        regions["us"].wait_for(sleeps, "0")?;
    }
    match fault {
        Fault::KillCommand => command.kill()?,
        Fault::Partition | Fault::LoseSlot => regions.cut_off("eu"),
        Fault::KillWriter(name) => {
            let cluster = &mut regions.get_mut(name)?.cluster;
            cluster.host_gone("n1").and_then(|()| cluster.restart("n1"))?;
            cluster.wait_healthy()?;
        }
    }
    sleep(Duration::from_secs(2));
    if let Fault::LoseSlot = fault {
        lose_slot(&regions["us"], "eu")?;
    }
    drop(blocker);
    regions.heal();
    let is_done = command.wait()?.success();
    ensure!(
        is_done || matches!(fault, Fault::KillCommand | Fault::KillWriter("us")),
        "it has failed"
    );
    regions
        .wait_for("SELECT migration IS NULL AND NOT quorate.is_holding() FROM quorate.plan", "t")?;
    regions.all.iter().try_for_each(|region| region.run("INSERT INTO ledger DEFAULT VALUES"))?;
    regions.wait_streams()
}

fn survive(faults: &[Fault]) -> Result<()> {
    let scenario = Scenario::new(
        "a fault at each step of a migration, while three regions write: no acknowledged row is lost, and \
         all regions write again",
    );
    let (mut regions, is_over) = (trio(SCHEMA, &[])?, AtomicBool::new(false));
    let targets: Vec<_> =
        regions.all.iter().map(|region| (region.gateways[0], region.login())).collect();
    let acknowledged = std::thread::scope(|scope| {
        let spawn = |(address, login): &(_, _)| {
            let (address, login, is_over) = (*address, Clone::clone(login), &is_over);
            scope.spawn(move || insert(address, &login, is_over))
        };
        let writers: Vec<_> = targets.iter().map(spawn).collect();
        let steps = [Step::Draining, Step::Changing, Step::Applying];
        let mut cases =
            faults.iter().flat_map(|fault| steps.map(|step| (step, *fault))).enumerate();
        let done = cases.try_for_each(|(round, (step, fault))| {
            scenario.step(format!("{fault:?} while {step:?}"));
            interrupt(&mut regions, round, step, fault)
                .with_context(|| format!("{fault:?} while {step:?}"))
        });
        is_over.store(true, Ordering::Relaxed);
        done.map(|()| {
            writers.into_iter().flat_map(|it| it.join().unwrap_or_default()).collect::<Vec<_>>()
        })
    })?;
    ensure!(acknowledged.len() > 100, "only {} rows were written", acknowledged.len());
    let found =
        format!("SELECT count(*) FROM ledger WHERE id = ANY ('{{{}}}')", acknowledged.join(","));
    regions.wait_for(&found, &acknowledged.len().to_string())?;
    regions.check_whole()
}

#[test]
#[ignore = "long, alone"]
fn a_migration_survives_partitions_and_lost_slots() -> Result<()> {
    survive(&[Fault::Partition, Fault::LoseSlot])
}

#[test]
#[ignore = "long, alone"]
fn a_migration_survives_kills() -> Result<()> {
    survive(&[Fault::KillCommand, Fault::KillWriter("us"), Fault::KillWriter("eu")])
}

#[test]
#[ignore = "long, alone"]
fn a_migration_continues_after_a_failover() -> Result<()> {
    let _scenario =
        Scenario::new("the schema region's writer dies between two statements of a migration");
    let mut regions =
        Regions::whole(SCHEMA, &[], vec![("us", Cluster::of(3)), ("eu", Cluster::of(1))])?;
    regions["eu"].run("INSERT INTO ledger (n) SELECT g % 5 FROM generate_series(1, 100) g")?;
    let writer = regions["us"].cluster.wait_writer()?;
    let script = "until psql -XAtc 'SELECT count(*) FROM ledger' | grep -qx 0; do sleep 0.1; done";
    if writer == "n1" {
        regions["us"].cluster.command_until_done("n1", &["switchover", "--to", "n2"])?;
    }
    let writer = regions["us"].cluster.wait_other_writer("n1")?;
    let mut command = regions["us"]
        .migration(&[], &script.replace("FROM ledger", "FROM ledger WHERE n < 10"))?
        .spawn()?;
    regions["us"].wait_for("SELECT quorate.is_quiet()", "t")?;
    regions.cut("eu", "us");
    regions["us"].run("DELETE FROM ledger a USING ledger b WHERE a.n = b.n AND a.id > b.id; ALTER TABLE ledger ADD UNIQUE (n)")?;
    let us = &mut regions.get_mut("us")?.cluster;
    us.host_gone(&writer)?;
    us.wait_other_writer(&writer)?;
    regions["us"].run("ALTER TABLE ledger ALTER n TYPE bigint USING n + 10")?;
    regions.heal();
    ensure!(command.wait()?.success(), "the migration has failed");
    regions["eu"].run("INSERT INTO ledger (n) VALUES (1)")?;
    regions.wait_for("SELECT sum(n) FROM ledger", "61")?;
    regions.check_whole()
}

#[test]
#[ignore = "long"]
fn an_operator_ends_the_hold_of_a_region_that_is_cut_off() -> Result<()> {
    let _scenario = Scenario::new("a region is cut off during a migration that renames a table");
    let regions = pair(&format!("{SCHEMA}; CREATE TABLE old (id int PRIMARY KEY)"), &[])?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    let mut command = us
        .migration(&[], "until psql -Xqc 'TABLE new' >/dev/null 2>&1; do sleep 0.1; done")?
        .spawn()?;
    us.wait_for("SELECT quorate.is_quiet()", "t")?;
    regions.cut_off("eu");
    us.run("ALTER TABLE old RENAME TO new")?;
    eu.rejects(
        "INSERT INTO ledger DEFAULT VALUES",
        "40001 cannot write public.ledger now: region us runs a migration",
    )?;
    eu.wait_status("run `quorate region resume`")?;
    eu.command(&["resume", "--yes"])?;
    eu.run("INSERT INTO ledger DEFAULT VALUES; INSERT INTO old VALUES (7)")?;
    regions.heal();
    ensure!(command.wait()?.success(), "the migration has failed");
    us.wait_for(
        "SELECT remote_row ->> 'id' FROM quorate.conflict WHERE kind = 'table_missing'",
        "7",
    )?;
    regions.wait_for("SELECT count(*) FROM ledger", "1")?;
    regions.wait_streams()?;
    us.command(&["compare"])?;
    us.wait_for("SELECT id FROM new", "7")?;
    regions.check_whole()
}
