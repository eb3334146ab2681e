//! What DDL costs: the tests count and block the gateway's reads of the catalog.

use std::time::Duration;

use anyhow::Result;
use tokio::time::timeout;

use crate::door::{Door, Mode, in_both_modes};
use crate::raw::Raw;

in_both_modes! {
    most_ddl_needs_no_read_of_the_catalog
    a_series_of_ddl_shares_its_reads
    new_code_needs_no_scan_of_all_columns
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
    Ok(())
}
