//! The gateway's reads of the catalog after DDL: what they cost, and what they find.

use std::time::Duration;

use anyhow::Result;
use tokio::time::timeout;

use crate::door::{Door, Mode, TERM, in_both_modes};
use crate::raw::Raw;
use crate::reads::goes;

in_both_modes! {
    most_ddl_needs_no_read_of_the_catalog
    a_series_of_ddl_shares_its_reads
    new_code_needs_no_scan_of_all_columns
    new_code_needs_no_scan_of_all_sequences
    a_read_of_changes_finds_what_they_mean_for_older_views
}

/// A client whose statements, and the gateway's own, all run in one server process.
async fn alone(mode: Mode) -> Result<(Door, Raw)> {
    let door = Door::with(mode, |wanted| wanted.pool.size = 1).await?;
    let raw = door.raw().await?;
    Ok((door, raw))
}

/// A number from the statistics of a table of the catalog, with the client's work so far.
async fn counted(raw: &mut Raw, table: &str, what: &str) -> Result<u64> {
    raw.ask("SELECT pg_stat_force_next_flush()").await?.ok();
    let sql = format!("SELECT {what} FROM pg_stat_sys_tables WHERE relname = '{table}'");
    Ok(raw.value(&sql).await?.parse()?)
}

async fn most_ddl_needs_no_read_of_the_catalog(mode: Mode) -> Result<()> {
    let (door, mut raw) = alone(mode).await?;
    raw.ask("SELECT 1").await?.ok();
    let admin = door.admin().await?;
    // Every read of the catalog needs this table, and these statements do not.
    admin.batch_execute("BEGIN; LOCK pg_foreign_table").await?;
    for sql in [
        "CREATE TABLE t (a int DEFAULT 1)",
        "ALTER TABLE t ADD b text",
        "CREATE INDEX ON t (a)",
        "GRANT SELECT ON t TO public",
        "BEGIN; CREATE TEMP TABLE work ON COMMIT DROP AS SELECT 1; COMMIT",
        "INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)",
        "DROP TABLE t",
        "SELECT 1",
    ] {
        timeout(Duration::from_secs(5), raw.ask(sql)).await??.ok();
    }
    Ok(())
}

async fn a_series_of_ddl_shares_its_reads(mode: Mode) -> Result<()> {
    const VIEWS: u64 = 30;
    let (_door, mut raw) = alone(mode).await?;
    let before = counted(&mut raw, "pg_foreign_table", "seq_scan + idx_scan").await?;
    for i in 0..VIEWS {
        raw.ask(&format!("CREATE VIEW v{i} AS SELECT 1")).await?.ok();
    }
    let after = counted(&mut raw, "pg_foreign_table", "seq_scan + idx_scan").await?;
    // On a busy machine, the client may pause long enough to end a series.
    assert!((1..VIEWS).contains(&(after - before)), "{before} reads, then {after}");
    Ok(())
}

async fn new_code_needs_no_scan_of_all_columns(mode: Mode) -> Result<()> {
    const COLUMNS: u64 = 1500;
    let (door, mut raw) = alone(mode).await?;
    let columns: Vec<_> = (0..COLUMNS).map(|i| format!("c{i} int")).collect();
    door.admin().await?.batch_execute(&format!("CREATE TABLE t ({})", columns.join(","))).await?;
    let mut rows = Vec::new();
    // The first round fills the server's caches.
    for name in ["f", "g"] {
        raw.ask(&format!("CREATE FUNCTION {name}() RETURNS int RETURN 1")).await?.ok();
        rows.push(counted(&mut raw, "pg_attribute", "seq_tup_read + idx_tup_fetch").await?);
    }
    assert!(rows[1] - rows[0] < COLUMNS, "the gateway read {rows:?} rows");

    // After a loss of commits, new objects may have the numbers of known ones.
    door.change(|view| view.last_loss = Some(TERM));
    door.heard().await;
    let mut raw = door.raw().await?;
    raw.ask("CREATE FUNCTION h() RETURNS int RETURN 1").await?.ok();
    let all = counted(&mut raw, "pg_attribute", "seq_tup_read + idx_tup_fetch").await?;
    assert!(all - rows[1] >= COLUMNS, "the gateway read {rows:?} rows, then {all}");
    Ok(())
}

async fn new_code_needs_no_scan_of_all_sequences(mode: Mode) -> Result<()> {
    const SEQUENCES: u64 = 600;
    let (door, mut raw) = alone(mode).await?;
    let all: String = (0..SEQUENCES).map(|i| format!("CREATE SEQUENCE s{i};")).collect();
    door.admin().await?.batch_execute(&format!("{all} ANALYZE pg_sequence")).await?;
    let mut rows = Vec::new();
    for name in ["t", "u"] {
        raw.ask(&format!("CREATE TABLE {name} (id serial)")).await?.ok();
        rows.push(counted(&mut raw, "pg_sequence", "seq_tup_read + idx_tup_fetch").await?);
    }
    assert!(rows[1] - rows[0] < SEQUENCES, "the gateway read {rows:?} rows");
    Ok(())
}

async fn a_read_of_changes_finds_what_they_mean_for_older_views(mode: Mode) -> Result<()> {
    let door = Door::with_standby(mode).await?;
    door.replayed(u64::MAX).await?;
    let view = |name: &str, column: &str| {
        format!("CREATE OR REPLACE VIEW {name} AS SELECT pg_is_in_recovery(), {column}::text AS c")
    };
    // A standby would allow this lock.
    let (locks, harmless) = ("pg_advisory_xact_lock(1)", "1");
    let (admin, mut raw) = (door.admin().await?, door.raw().await?);
    let mut runs_on_standby = async |ddl: &str, name: &str| -> Result<bool> {
        raw.ask(ddl).await?.ok();
        goes(&mut raw, true).await;
        door.standby_follows().await?;
        Ok(raw.value(&format!("TABLE {name}")).await? == "t")
    };
    let first = view("low", harmless) + "; CREATE VIEW high AS TABLE low";
    assert!(runs_on_standby(&first, "high").await?);
    assert!(!runs_on_standby(&view("low", locks), "high").await?);
    assert!(!runs_on_standby("CREATE VIEW top AS TABLE high", "top").await?);
    assert!(!runs_on_standby("ALTER VIEW top RENAME TO peak", "peak").await?);
    assert!(runs_on_standby(&view("low", harmless), "peak").await?);

    // This transaction begins before a read, and commits after it.
    admin.batch_execute(&format!("BEGIN; {}", view("late", locks))).await?;
    assert!(runs_on_standby(&view("early", harmless), "early").await?);
    admin.batch_execute("COMMIT").await?;
    assert!(!runs_on_standby("CREATE SCHEMA unrelated", "late").await?);
    Ok(())
}
