//! Troubles that the application's own sessions cause.

use anyhow::{Result, ensure};
use quorate_e2e::wire::{Session, framed, text};
use quorate_e2e::{Cluster, limits, local, postgres};

use super::Day;
use crate::wraparound::use_up_ids;

/// A session of an application, through a node's gateway.
fn application(day: &Day, node: &str, name: &str) -> Result<Session> {
    let gateway = day.cluster.node(node)?.gateway();
    Session::with(gateway, day.cluster.login(), &[("application_name", name)])
}

/// Sends a statement, and does not wait for its answer.
fn begin(mut session: Session, sql: &str) -> Result<Session> {
    session.send_bytes(&framed(b'Q', &text(sql)))?;
    Ok(session)
}

#[test]
fn a_lock_queues_all_clients() -> Result<()> {
    let mut day = Day::begin(
        "a forgotten transaction blocks a migration, and the migration blocks the application",
        Cluster::of(3),
    )?;
    let mut forgotten = application(&day, "n2", "notebook")?;
    forgotten.simple("BEGIN; SELECT count(*) FROM orders")?.ok()?;
    let _batch = begin(application(&day, "n1", "batch")?, "SELECT pg_sleep(300)")?;
    let migration = application(&day, "n3", "migration")?;
    let mut waiting = vec![begin(migration, "ALTER TABLE orders ADD email text")?];
    let is_queued = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
    day.cluster.wait_until(limits::RECOVER, "the migration waits", || {
        day.sql(is_queued).ok().filter(|count| count == "1")
    })?;
    for id in 1001..=1006 {
        let insert = format!("INSERT INTO orders VALUES ({id})");
        waiting.push(begin(application(&day, "n1", "shop")?, &insert)?);
    }

    day.go_to("n3");
    let id = forgotten.process_id().unwrap_or_default();
    let command = format!("quorate clients terminate --id {id}");
    let finding = day.sees(&["critical", "7 clients wait for", "notebook", &command])?;
    ensure!(day.headline().starts_with("Clients wait for a lock on n1"), "{}", day.status());
    ensure!(!day.status().contains("batch"), "{}", day.status());
    day.follow(&finding)?;

    for session in &mut waiting {
        session.answer()?.ok()?;
    }
    ensure!(forgotten.simple("COMMIT").and_then(|answer| answer.ok()).is_err());
    day.ends_well()
}

#[test]
#[ignore = "long, 1 min"]
fn a_session_without_a_gateway_holds_a_lock() -> Result<()> {
    let mut day = Day::begin(
        "a script on the writer's own socket holds a row, and the application's attempts time out",
        Cluster::of(1),
    )?;
    let mut psql = postgres::program("psql")?;
    psql.arg("-h").arg(day.cluster.node("n1")?.socket_dir());
    let mut script =
        psql.args(["-c", "SELECT FROM orders FOR UPDATE; SELECT pg_sleep(120)"]).spawn()?;
    let mut shop = application(&day, "n1", "shop")?;
    let retries = std::thread::spawn(move || {
        let attempt = "SET lock_timeout = '5s'; UPDATE orders SET id = id WHERE id = 1";
        std::thread::sleep(limits::STATUS);
        (0..20).any(|_| shop.simple(attempt).is_ok_and(|answer| answer.error().is_none()))
    });

    let finding = day.sees(&["warning", "1 client waits for a lock", "--process n1/"])?;
    day.follow(&finding)?;
    ensure!(!script.wait()?.success() && retries.join().unwrap_or_default());
    let again = finding.commands().last().unwrap_or_default().replace("quorate ", "") + " --yes";
    day.cluster.refuses("n1", &Vec::from_iter(again.split(' ')), &["there is no process"])?;
    day.ends_well()
}

#[test]
fn an_application_leaks_connections() -> Result<()> {
    let mut day = Day::begin("an application fills the gateway with idle clients", Cluster::of(1))?;
    day.types("quorate config set gateway.clients_max 12")?;
    let mut other = application(&day, "n1", "leaky too")?;
    let mut leaked = Vec::new();
    day.cluster.wait_until(limits::RECOVER, "the gateway is full", || {
        let session = application(&day, "n1", "leaky");
        session.map(|session| leaked.push(session)).err()
    })?;

    let finding = day.sees(&["the gateway of n1 has too many clients"])?;
    day.sees_headline("Clients are rejected by the full gateway of n1")?;
    ensure!(day.run(&finding, "quorate clients", &[])?.0.contains("leaky"));
    let misspelt = ["clients", "terminate", "--application", "leak", "--yes"];
    day.cluster.refuses("n1", &misspelt, &["application leak has no client"])?;
    let page = day.runbook("on-call")?;
    day.run(&page, "quorate clients terminate --application NAME", &[("NAME", "leaky")])?;
    other.value("SELECT 1")?;
    day.run(&page, "quorate clients --statements", &[])?;
    day.ends_well()
}

#[test]
fn somebody_forgets_to_resume_a_gateway() -> Result<()> {
    let mut day = Day::begin("a gateway stays paused after some work", Cluster::of(1))?;
    day.types("psql -d quorate -c PAUSE")?;
    let finding = day.sees(&["PAUSE in the console of n1"])?;
    day.sees_headline("Clients wait in the paused gateway of n1")?;
    day.follow(&finding)?;
    day.ends_well()
}

#[test]
#[ignore = "long, faketime, 1 min"]
fn a_transaction_stays_open_for_an_hour() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let offset = dir.path().join("offset");
    std::fs::write(&offset, "+0")?;
    let script = format!(
        "export LD_PRELOAD='/usr/$LIB/faketime/libfaketime.so.1' FAKETIME_TIMESTAMP_FILE={} \
         FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_DISABLE_SHM=1; \
         exec \"$real\" \"$@\"",
        offset.display()
    );
    postgres::replace_program(dir.path(), &postgres::bin_dir()?, "postgres", &script)?;
    let mut day = Day::begin(
        "a notebook forgets its transaction, and PostgreSQL's clock moves on by an hour",
        Cluster::of(1).postgres_bin("n1", dir.path()),
    )?;
    let mut forgotten = application(&day, "n1", "notebook")?;
    forgotten.simple("BEGIN; SELECT count(*) FROM orders")?.ok()?;
    std::fs::write(&offset, "+3592")?;

    let finding = day.sees(&["notebook", "has been in a transaction on n1 for", "--id"])?;
    day.follow(&finding)?;
    day.ends_well()
}

#[test]
#[ignore = "long, 2 min"]
fn sequences_near_their_ends() -> Result<()> {
    let mut day = Day::begin(
        "among many sequences, a serial, an identity and a bigint sequence of an integer column \
         are nearly used up",
        Cluster::of(1),
    )?;
    day.sql(
        "DO $$ BEGIN FOR n IN 1..120 LOOP EXECUTE format('CREATE SEQUENCE s%s', n); END LOOP; END $$;
         CREATE SEQUENCE ring MAXVALUE 10 CYCLE; SELECT setval('ring', 10);
         CREATE SEQUENCE dice; CREATE TABLE rolls (n int DEFAULT nextval('dice') % 6);
         SELECT setval('dice', 5000000000);
         CREATE TABLE \"Invoices\" (id serial); SELECT setval('\"Invoices_id_seq\"', 2147483646);
         CREATE TABLE visits (id smallint GENERATED ALWAYS AS IDENTITY (START 32766));
         CREATE SEQUENCE wide START 2147483646; CREATE TABLE events (id int DEFAULT nextval('wide'))",
    )?;
    let inserts = "INSERT INTO \"Invoices\" DEFAULT VALUES; INSERT INTO visits DEFAULT VALUES; \
                   INSERT INTO events DEFAULT VALUES";
    day.sql(inserts)?;

    let names = ["\"Invoices_id_seq\"", "visits_id_seq", "that fit column id of public.events"];
    let findings = names.map(|name| day.sees(&["critical", name]));
    ensure!(!day.status().contains("public.ring") && !day.status().contains("public.dice"));
    for finding in findings {
        day.follow(&finding?)?;
    }
    day.sql(&[inserts; 3].join("; "))?;
    day.ends_well()
}

#[test]
#[ignore = "long, 1 min"]
fn transaction_ids_run_out() -> Result<()> {
    let mut day =
        Day::begin("a forgotten slot holds back freezing until no ID is left", Cluster::of(1))?;
    day.types("quorate config set postgresql.autovacuum_naptime 1s")?;
    let socket = day.cluster.node("n1")?.socket_dir();
    local::query(&socket, "SELECT pg_create_logical_replication_slot('forgotten', 'pgoutput')")?;
    day.types("systemctl stop quorate")?;
    use_up_ids(&day.cluster.node("n1")?.data_dir())?;
    day.types("systemctl start quorate")?;

    let finding = day.sees(&["no transaction IDs are left", "replication slot forgotten"])?;
    day.sees_headline("Writes fail on n1")?;
    let runbook = day.runbook_of(&finding, "wraparound")?;
    day.run(&runbook, "quorate slots drop NAME", &[("NAME", "forgotten")])?;
    day.run(&runbook, "vacuumdb --all", &[])?;
    day.ends_well()
}

#[test]
fn a_validation_query_fails() -> Result<()> {
    let mut day =
        Day::begin("a job deletes an order that a validation query expects", Cluster::of(1))?;
    day.sql("CREATE ROLE checker LOGIN")?;
    let query = "[validation.orders]\ndatabase = 'postgres'\nrole = 'checker'\n\
                 sql = 'SELECT count(*) >= 100 FROM orders'";
    day.sql("DELETE FROM orders WHERE id = 7")?;
    day.cluster.apply("n1", query)?;

    let finding = day.sees(&["validation query orders failed"])?;
    let runbook = day.runbook("validation-failed")?;
    day.run(&runbook, "quorate pause", &[])?;
    let paused = day.sees(&["automation is paused"])?;
    day.sql("INSERT INTO orders VALUES (7)")?;
    day.follow(&finding)?;
    day.run(&runbook, "quorate validate NAME", &[("NAME", "orders")])?;
    day.follow(&paused)?;
    day.ends_well()
}
