//! Troubles that the application's own sessions cause.

use anyhow::{Result, ensure};
use quorate_e2e::Cluster;
use quorate_e2e::wire::{Session, framed, text};

use super::Day;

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
    day.cluster.wait_until(quorate_e2e::limits::RECOVER, "the migration waits", || {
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
