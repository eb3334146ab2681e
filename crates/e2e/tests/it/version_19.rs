//! What PostgreSQL 19 does differently. `cargo xtask test --postgres 19` runs all other tests on it.

use anyhow::{Result, ensure};
use quorate_e2e::plain_server::PlainServer;
use quorate_e2e::workload::Options;
use quorate_e2e::{Scenario, limits, local, needs};

use crate::common::{findings, flows, patient, settle, start_with_slow_flushes};
use crate::ended_waits::as_superuser;
use crate::major_version::{MAJOR, running, session, upgrade, use_new_programs};

const CONFLICT_SLOT: &str = "FROM pg_replication_slots WHERE slot_name = 'pg_conflict_detection'";

#[test]
#[ignore = "pg19"]
fn a_failover_needs_no_restart_and_loses_nothing() -> Result<()> {
    const STARTED: &str = "SELECT pg_postmaster_start_time()";
    let scenario = Scenario::new(
        "on PostgreSQL 19, the writer's postmaster is killed: a standby is promoted while it runs, \
         and the former writer follows it",
    );
    let cluster = start_with_slow_flushes(running(&needs::pg19()?, 3))?;
    let workload = cluster.workload(Options { clients: 2, ..patient() }, &[]);
    flows(&cluster, &workload)?;
    let old = cluster.wait_writer()?;
    let started = |node: &String| local::one(&cluster.node(node)?.socket_dir(), STARTED);
    let before = cluster.others(&old).iter().map(started).collect::<Result<Vec<_>>>()?;
    cluster.kill_postmaster(&old)?;
    let new = cluster.wait_other_writer(&old)?;
    flows(&cluster, &workload)?;
    ensure!(session(&cluster, &new, "postgres")?.value(MAJOR)? == "19");
    ensure!(before.contains(&started(&new)?), "{new} has restarted for its promotion");
    // A default that Quorate takes for too low would restart the winner of each switchover.
    let log = cluster.node(&new)?.log();
    ensure!(!log.contains("keeps a setting at the writer's higher value"), "{log}");
    settle(&scenario, &cluster, workload)
}

#[test]
#[ignore = "pg19"]
fn no_list_of_log_levels_hides_warnings() -> Result<()> {
    const HIDES: &str = "warning, backend:ERROR";
    const SHOWS: &str = "warning, autovacuum:debug1";
    let cluster = running(&needs::pg19()?, 1).start()?;
    let raise = ["config", "set", "postgresql.log_min_messages", HIDES];
    cluster.refuses("n1", &raise, &["needs PostgreSQL's warnings"])?;
    let mut client = session(&cluster, "n1", "postgres")?;
    ensure!(client.simple("SET log_min_messages = warning, 'backend:error'")?.code() == "42501");
    client.simple(&format!("ALTER DATABASE template1 SET log_min_messages = '{SHOWS}'"))?.ok()?;
    for owner in ["ROLE postgres", "DATABASE postgres", "SYSTEM"] {
        as_superuser(&cluster, "n1", &format!("ALTER {owner} SET log_min_messages = '{HIDES}'"))?;
    }
    as_superuser(&cluster, "n1", "SELECT pg_reload_conf()")?;
    let is_reset = "SELECT WHERE current_setting('log_min_messages') = 'warning'";
    cluster.wait_until(limits::RECOVER, "all are reset", || {
        (as_superuser(&cluster, "n1", is_reset).ok()? == 1).then_some(())
    })?;
    ensure!(session(&cluster, "n1", "template1")?.value("SHOW log_min_messages")? == SHOWS);
    Ok(())
}

#[test]
#[ignore = "long, pg19"]
fn new_statements_pass_the_gateway() -> Result<()> {
    let cluster = running(&needs::pg19()?, 3).start()?;
    cluster.wait_healthy()?;
    let mut client = session(&cluster, "n2", "postgres")?;
    client
        .simple("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 7)")?
        .ok()?;
    client.simple("SET quorate.read_from = replica")?.ok()?;
    for sql in ["REPACK t", "REPACK (CONCURRENTLY) t", "CHECKPOINT (MODE fast)"] {
        client.simple(sql)?.ok()?;
    }
    let existing = "INSERT INTO t VALUES (1, 8) ON CONFLICT (id) DO SELECT RETURNING n";
    ensure!(client.value(existing)? == "7");
    client.simple("SET search_path = NULL")?.ok()?;
    ensure!(
        client.simple("TABLE t")?.code() == "42P01",
        "the empty path has not reached a replica"
    );
    client.simple("RESET search_path; SET quorate.consistency = eventual")?.ok()?;

    client.simple("UPDATE t SET n = 9")?.ok()?;
    let lsn = client.value("SELECT pg_current_wal_flush_lsn()")?;
    let wait = format!("WAIT FOR LSN '{lsn}' WITH (TIMEOUT '30s', NO_THROW)");
    ensure!(client.value(&wait)? == "not in recovery", "outside a block, the writer answers");
    client.simple("BEGIN READ ONLY")?.ok()?;
    ensure!(client.value(&wait)? == "success");
    client.simple("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")?.ok()?;
    ensure!(client.value("SELECT n FROM t")? == "9");
    client.simple("COMMIT")?.ok()?;

    // A query for the transaction's ID would take a snapshot before the client has chosen its level.
    client.simple("BEGIN")?.ok()?;
    client.simple(&format!("WAIT FOR LSN '{lsn}' WITH (MODE 'primary_flush')"))?.ok()?;
    client.simple("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")?.ok()?;
    client.simple("COMMIT")?.ok().map(drop)
}

#[test]
#[ignore = "long, pg19"]
fn a_subscription_retains_dead_rows_only_on_the_writer() -> Result<()> {
    let _scenario = Scenario::new(
        "a database subscribes to another through the gateway, with retain_dead_tuples and \
         sequences: PostgreSQL's own slot advances, causes no finding, and leaves a former writer",
    );
    let cluster = running(&needs::pg19()?, 3).start()?;
    let old = cluster.wait_writer()?;
    let mut source = session(&cluster, &old, "postgres")?;
    source.simple("CREATE DATABASE shop")?.ok()?;
    let mut target = session(&cluster, &old, "shop")?;
    for side in [&mut source, &mut target] {
        side.simple("CREATE SCHEMA app; CREATE TABLE app.t (id serial PRIMARY KEY)")?.ok()?;
    }
    for sql in [
        "INSERT INTO app.t SELECT FROM generate_series(1, 5)",
        "CREATE PUBLICATION rows FOR TABLES IN SCHEMA app; CREATE PUBLICATION ids FOR ALL SEQUENCES",
        "SELECT pg_create_logical_replication_slot('shop', 'pgoutput')",
    ] {
        source.simple(sql)?.ok()?;
    }
    let (gateway, login) = (cluster.node(&cluster.others(&old)[0])?.gateway(), cluster.login());
    let subscribe = format!(
        "CREATE SUBSCRIPTION shop CONNECTION 'host={} port={} user={} password={} dbname=postgres'
         PUBLICATION rows, ids WITH (create_slot = false, retain_dead_tuples)",
        gateway.ip(),
        gateway.port(),
        login.user,
        login.password
    );
    target.simple(&subscribe)?.ok()?;
    let after = source.value("SELECT pg_current_xact_id()")?;
    // The slot advances only after the publisher has answered a request for its status.
    let has_all = format!(
        "SELECT xmin::text::bigint > {after} AND (SELECT last_value FROM app.t_id_seq) = 5 {CONFLICT_SLOT}"
    );
    cluster.wait_until(limits::REJOIN, "the slot advances, and the sequence arrives", || {
        source.simple("INSERT INTO app.t VALUES (0); DELETE FROM app.t WHERE id = 0").ok()?;
        (target.value(&has_all).ok()? == "t").then_some(())
    })?;
    cluster.wait_until(limits::RECOVER, "Quorate accepts the slot", || {
        let slots = cluster.command(&old, &["slots"]).ok()?.to_string();
        slots.contains("subscriptions with retain_dead_tuples").then_some(())
    })?;
    let found = findings(&cluster, &old);
    ensure!(found.iter().all(|it| !it.contains("pg_conflict_detection")), "{found:?}");

    let new = cluster.others(&old).remove(0);
    cluster.command_until_done(&old, &["switchover", "--to", &new])?;
    for (node, count) in [(&new, "1"), (&old, "0")] {
        let socket = cluster.node(node)?.socket_dir();
        cluster.wait_until(limits::RECOVER, &format!("{node} has {count} such slots"), || {
            let found = local::one(&socket, &format!("SELECT count(*) {CONFLICT_SLOT}")).ok()?;
            (found == count).then_some(())
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "long, pg19"]
fn a_copy_needs_no_restart_of_its_source() -> Result<()> {
    let bin = needs::pg19()?;
    let cluster = running(&bin, 1).start()?;
    let initdb = ["--encoding=UTF8".to_owned(), "--locale=C".to_owned()];
    let source = PlainServer::start(&bin, &cluster.dir().join("plain"), &initdb, &[])?;
    ensure!(source.sql(&["SHOW wal_level"])? == "replica");
    source.sql(&["CREATE DATABASE shop"])?;
    let run = |sql| source.sql(&["\\connect shop", sql]);
    run("CREATE TABLE t (id serial PRIMARY KEY); INSERT INTO t DEFAULT VALUES")?;
    let from = format!("host={} dbname=shop user=postgres", source.socket_dir().display());
    cluster.command("n1", &["copy", "start", "--from", &from])?;
    run("INSERT INTO t DEFAULT VALUES")?;
    cluster.command("n1", &["copy", "switch"])?;
    cluster.command("n1", &["copy", "finish"])?;
    ensure!(session(&cluster, "n1", "shop")?.value("SELECT sum(id) FROM t")? == "3");
    Ok(())
}

#[test]
#[ignore = "long, pg19, pg-old"]
fn positions_are_equal_although_version_19_pads_them() -> Result<()> {
    let cluster = running(&needs::pg_old()?, 1).start()?;
    use_new_programs(&cluster, &needs::pg19()?)?;
    let mut db = session(&cluster, "n1", "postgres")?;
    db.simple(
        "CREATE TABLE plain (at pg_lsn PRIMARY KEY DEFAULT '0/10' CHECK (at <> '1/1'));
         INSERT INTO plain VALUES ('0/0'), ('A/17A5500'), ('1/FFFFFFFF');
         CREATE DOMAIN place AS pg_lsn; CREATE TYPE mark AS (name text, at place);
         CREATE TABLE nested (id int PRIMARY KEY, marks mark[]);
         INSERT INTO nested VALUES (1, ARRAY[('a', '0/10')::mark])",
    )?
    .ok()?;
    upgrade(&cluster, &["prepare", "19"])?;
    upgrade(&cluster, &["switch"])?;
    ensure!(db.value("SELECT marks[1].at FROM nested")? == "0/00000010");
    Ok(())
}

#[test]
#[ignore = "long, pg19, pg-old"]
fn the_check_lists_all_that_version_19_rejects() -> Result<()> {
    let cluster = running(&needs::pg_old()?, 1).start()?;
    use_new_programs(&cluster, &needs::pg19()?)?;
    let settings = "[postgresql]\nmax_locks_per_transaction = '100'";
    cluster.apply("n1", &format!("{settings}\nescape_string_warning = 'off'"))?;
    let cases = [
        (
            "CREATE ROLE \"two\nlines\"",
            r#"line break in the name of role "two\nlines""#,
            "DROP ROLE \"two\nlines\"",
        ),
        (
            "CREATE DATABASE mule ENCODING MULE_INTERNAL LOCALE 'C' TEMPLATE template0",
            "MULE_INTERNAL: dump database mule",
            "DROP DATABASE mule",
        ),
        (
            "ALTER DATABASE template1 SET standard_conforming_strings = false",
            "ALTER ROLE ALL IN DATABASE template1 RESET standard_conforming_strings",
            "ALTER ROLE ALL IN DATABASE template1 RESET standard_conforming_strings",
        ),
        (
            "CREATE FUNCTION one() RETURNS int SET escape_string_warning = off RETURN 1",
            "ALTER ROUTINE public.one() RESET escape_string_warning",
            "ALTER ROUTINE public.one() RESET escape_string_warning",
        ),
        (
            "CREATE EXTENSION btree_gist; CREATE TABLE hosts (at inet, about text);
             CREATE INDEX by_address ON hosts USING gist (at)",
            "rejects index public.by_address",
            "DROP INDEX by_address; CREATE INDEX ON hosts USING gist (at inet_ops);
             ALTER TABLE hosts ADD EXCLUDE USING gist (at inet_ops WITH &&)",
        ),
    ];
    let mut db = session(&cluster, "n1", "postgres")?;
    let mut obstacles = vec!["setting escape_string_warning"];
    for (create, obstacle, _) in cases {
        db.simple(create)?.ok()?;
        obstacles.push(obstacle);
    }
    db.simple("CREATE INDEX by_words ON hosts USING gin (to_tsvector('dutch', about))")?.ok()?;
    cluster.refuses("n1", &["upgrade", "prepare", "19", "--check"], &obstacles)?;
    for (.., remedy) in cases {
        db.simple(remedy)?.ok()?;
    }
    cluster.apply("n1", settings)?;
    cluster.command_until_done("n1", &["restart", "--rolling"])?;
    cluster.wait_until(limits::RECOVER, "the writer has the setting", || {
        let mut db = session(&cluster, "n1", "postgres").ok()?;
        (db.value("SHOW max_locks_per_transaction").ok()? == "100").then_some(())
    })?;
    let notes = upgrade(&cluster, &["prepare", "19", "--check"])?.to_string();
    for note in ["max_locks_per_transaction: raise it to 200", "rebuild index public.by_words"] {
        ensure!(notes.contains(note), "{notes}");
    }
    upgrade(&cluster, &["switch", "--simple", "19", "--no-rehearsal"])?;
    ensure!(session(&cluster, "n1", "postgres")?.value(MAJOR)? == "19");
    Ok(())
}
