//! Extensions are carried equal, or refused beforehand. `hstore` stands in for TimescaleDB.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_e2e::needs::new_major;
use quorate_e2e::{Cluster, Scenario, limits};

use crate::common::wait_finding;
use crate::copy::{conninfo, in_shop, plain};
use crate::major_version::{upgradable, upgrade};
use crate::slots::session;

/// The extension lists `readings` by its names, and `sums` by its OID.
const LISTED: &str = "
    CREATE TABLE readings (id int PRIMARY KEY); CREATE TABLE sums (id int PRIMARY KEY);
    CREATE TABLE ordinary (id int PRIMARY KEY); CREATE EXTENSION hstore; CREATE SCHEMA own;
    CREATE TABLE own.by_name (schema_name name, table_name name); CREATE TABLE own.by_id (id regclass);
    INSERT INTO own.by_name VALUES ('public', 'readings'), ('own', 'ordinary'); INSERT INTO own.by_id VALUES ('sums');
    ALTER EXTENSION hstore ADD TABLE own.by_name; ALTER EXTENSION hstore ADD TABLE own.by_id";
const BOTH: &str = "rows or their meaning: public.readings, public.sums.";

#[test]
fn copies_and_streams_stop_at_tables_whose_rows_lie_elsewhere() -> Result<()> {
    let scenario =
        Scenario::new("a table in an extension's catalog, and one with an inheriting table");
    let cluster = Cluster::of(1).start()?;
    let other = plain(&cluster)?;
    let theirs = conninfo(&other, "shop");
    other.sql(&["ALTER ROLE shop SUPERUSER"])?;
    let mut db = session(&cluster, "n1")?;
    db.simple(LISTED)?.ok()?;
    let copy_out = ["copy", "start", "--check", "--database", "postgres", "--to", &theirs];
    cluster.refuses("n1", &[&copy_out[..], &["readings", "sums"]].concat(), &[BOTH, "hstore"])?;
    cluster.command("n1", &[&copy_out[..], &["ordinary"]].concat())?;
    in_shop(&other, LISTED)?;
    cluster.refuses("n1", &["copy", "start", "--from", &theirs], &[BOTH, "init --follow"])?;

    scenario.step("streams");
    let stream = |tables| {
        ["stream", "create", "s", "--database", "postgres", "--owner", "a", "--tables", tables]
    };
    cluster.refuses(
        "n1",
        &stream("ordinary,readings"),
        &["meaning: public.readings. Let a trigger"],
    )?;
    db.simple("CREATE TABLE chunk (PRIMARY KEY (id)) INHERITS (ordinary)")?.ok()?;
    cluster.refuses("n1", &stream("ordinary"), &["such as public.chunk: name those tables too"])?;
    cluster.command("n1", &stream("ordinary,chunk"))?;
    db.simple("CREATE TABLE later () INHERITS (ordinary)")?.ok()?;
    let finding = wait_finding(&cluster, "n1", "stream-")?;
    ensure!(finding.contains("public.later"), "{finding}");
    Ok(())
}

#[test]
#[ignore = "long, pg18, pg-old"]
fn an_upgrade_passes_an_extensions_event_trigger_and_stops_at_its_catalog() -> Result<()> {
    let _scenario =
        Scenario::new("pg_upgrade adds the trigger to its extension after the guard exists");
    let (cluster, _) = upgradable(1)?;
    let mut db = session(&cluster, "n1")?;
    db.simple(LISTED)?.ok()?;
    cluster.refuses("n1", &["upgrade", "prepare", new_major()?], &[BOTH, "Use --simple"])?;
    db.simple(
        "DROP EXTENSION hstore; CREATE EXTENSION hstore;
         CREATE FUNCTION watch() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
         CREATE EVENT TRIGGER watch ON ddl_command_end EXECUTE FUNCTION watch();
         ALTER EXTENSION hstore ADD FUNCTION watch(); ALTER EXTENSION hstore ADD EVENT TRIGGER watch",
    )?
    .ok()?;
    upgrade(&cluster, &["prepare", new_major()?])?;
    ensure!(db.simple("DROP TABLE sums")?.code() == "55000", "the guard is off");
    Ok(())
}

#[test]
#[ignore = "long, cron"]
fn a_job_of_pg_cron_has_its_own_transactions_on_each_writer() -> Result<()> {
    let _scenario =
        Scenario::new("a new job and one from a dump run after a switchover and a restart");
    let cluster = Cluster::of(2).start()?;
    cluster.command("n1", &["config", "set", "postgresql.shared_preload_libraries", "pg_cron"])?;
    cluster.command("n1", &["restart", "--rolling"])?;
    let mut db = session(&cluster, "n1")?;
    db.simple(
        "CREATE EXTENSION pg_cron; CREATE TABLE done (job text, directory text DEFAULT current_setting('data_directory'));
         SELECT cron.schedule(job, '@reboot', format('BEGIN; INSERT INTO done VALUES (%L); COMMIT', job))
         FROM unnest('{new,restored}'::text[]) job;
         UPDATE cron.job SET nodename = 'localhost', nodeport = 1 WHERE jobname = 'restored'",
    )?
    .ok()?;
    let mut wait = |sql: &str| {
        cluster.wait_until(limits::REJOIN, sql, || db.value(sql).ok().filter(|it| it == "t"))
    };
    wait("SELECT bool_and(nodename = '') FROM cron.job")?;
    for writers in 1..=2 {
        cluster.wait_healthy()?;
        cluster.command_until_done("n1", &["switchover"])?;
        wait(&format!("SELECT count(DISTINCT (job, directory)) >= 2 * {writers} FROM done"))?;
    }
    cluster.check_logs()
}

#[test]
#[ignore = "long"]
fn a_switchover_serves_the_sessions_that_the_writers_server_has_opened() -> Result<()> {
    const CLIENTS: usize = 6;
    let scenario =
        Scenario::new("clients write through postgres_fdw, which connects to n1's gateway");
    let cluster = Cluster::of(2).start()?;
    let (gateway, password) = (cluster.node("n1")?.gateway(), &cluster.login().password);
    let setup = format!(
        "CREATE TABLE counts AS SELECT id, 0 AS n FROM generate_series(1, {CLIENTS}) id; CREATE EXTENSION postgres_fdw;
         CREATE SERVER own FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '{}', port '{}', dbname 'postgres');
         CREATE USER MAPPING FOR postgres SERVER own OPTIONS (user 'postgres', password '{password}');
         CREATE FOREIGN TABLE remote (id int, n int) SERVER own OPTIONS (table_name 'counts')",
        gateway.ip(),
        gateway.port()
    );
    let mut db = session(&cluster, "n1")?;
    db.simple(&setup)?.ok()?;
    // Without its inner sessions, each hold would end in vain until this limit.
    cluster.command("n1", &["config", "set", "gateway.drain_ms", "120000"])?;
    let stop = AtomicBool::new(false);
    let work = |id: usize| {
        let mut client = session(&cluster, "n2")?;
        let update = format!("UPDATE remote SET n = n + 1 WHERE id = {id}");
        let mut commits = 0;
        while !stop.load(Ordering::Relaxed) {
            for sql in ["BEGIN", "SELECT pg_sleep(0.05)", &update, "COMMIT"] {
                client.simple(sql)?.ok()?;
            }
            commits += 1;
        }
        anyhow::Ok(commits)
    };
    let switch = || {
        for _ in 0..2 {
            std::thread::sleep(Duration::from_secs(2));
            let began = Instant::now();
            let answer = cluster.command_until_done("n1", &["switchover"])?;
            scenario.step(format!("the switchover took {:?}", began.elapsed()));
            ensure!(
                answer["ended"][0].is_null() && began.elapsed() < Duration::from_secs(30),
                "{answer}"
            );
            cluster.wait_healthy()?;
        }
        Ok(())
    };
    let commits = scope(|scope| {
        let clients = Vec::from_iter((1..=CLIENTS).map(|id| scope.spawn(move || work(id))));
        let switched = switch();
        stop.store(true, Ordering::Relaxed);
        switched.and(clients.into_iter().map(|client| client.join().unwrap()).sum::<Result<u64>>())
    })?;
    ensure!(db.value("SELECT sum(n) FROM counts")? == commits.to_string());
    cluster.check_logs()
}
