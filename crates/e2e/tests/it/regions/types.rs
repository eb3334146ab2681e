//! Types and defaults that differ between regions for a while.

use anyhow::{Result, ensure};
use quorate_e2e::Scenario;

use super::{latest_for, pair};

const SCHEMA: &str = "
    CREATE TYPE mood AS ENUM ('good');
    CREATE DOMAIN small AS int CONSTRAINT few CHECK (VALUE < 10);
    CREATE TABLE t (id int PRIMARY KEY, v numeric(10,2), m mood[], s small)";

#[test]
#[ignore = "long"]
fn streams_wait_while_types_differ() -> Result<()> {
    let scenario = Scenario::new(
        "one region widens a type and writes at once: the other one stores nothing until it has the \
         same type, and then the exact value",
    );
    let regions = pair(SCHEMA, &latest_for("t"))?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    us.run("INSERT INTO t VALUES (1)")?;
    for (change, column, value) in [
        ("ALTER TABLE t ALTER v TYPE numeric", "v", "1.2389"),
        ("ALTER TYPE mood ADD VALUE 'bad'", "m", "{bad}"),
        ("ALTER DOMAIN small DROP CONSTRAINT few", "s", "11"),
    ] {
        scenario.step(change);
        regions.wait_streams()?;
        us.run(change)?;
        us.run(&format!("UPDATE t SET {column} = '{value}'"))?;
        eu.wait_status(&format!("column \\\"{column}\\\" of table public.t has different types"))?;
        let stored =
            format!("SELECT count({column}) + (SELECT count(*) FROM quorate.parked) FROM t");
        ensure!(eu.value(&stored)? == "0", "eu has applied the change");
        eu.run(change)?;
        regions.wait_for(&format!("SELECT {column} FROM t"), value)?;
    }

    scenario.step("defaults that would differ");
    us.rejects("ALTER TABLE t ADD made timestamptz DEFAULT now()", "not constant")?;
    us.rejects("ALTER TABLE t ADD who text DEFAULT current_user", "not constant")?;
    us.run("ALTER TABLE t ADD made date DEFAULT '2026-01-01'")?;
    eu.wait_for("SELECT filler FROM quorate.peer_default", "2026-01-01")?;
    eu.rejects("ALTER TABLE t ADD made date DEFAULT '2026-01-02'", "with another default")?;
    eu.run("ALTER TABLE t ADD made date DEFAULT '2026-01-01'")?;
    regions.check("t")?;

    scenario.step("a value that was rounded earlier");
    let at = us.value("SELECT pg_xact_commit_timestamp(xmin) FROM t")?;
    eu.run(&format!(
        "SELECT pg_replication_origin_create('old'); SELECT pg_replication_origin_session_setup('old');
         SET SESSION AUTHORIZATION quorate_apply;
         UPDATE t SET v = 1.24;
         INSERT INTO quorate.keys_1 (key1, kind, xid, at, region) SELECT 1, 'version', xmin, quorate.micros('{at}'), 'us' FROM t
         ON CONFLICT (key1) DO UPDATE SET (kind, xid, at, region) = ('version', excluded.xid, excluded.at, 'us');
         COMMIT; RESET SESSION AUTHORIZATION; SELECT pg_replication_origin_session_reset()"
    ))?;
    ensure!(us.command(&["compare"])?["peers"]["eu"]["repaired"] == 0);
    ensure!(eu.command(&["compare"])?["peers"]["us"]["repaired"] == 1);
    regions.wait_for("SELECT v FROM t", "1.2389")
}

#[test]
#[ignore = "long"]
fn no_question_of_a_peer_is_compiled() -> Result<()> {
    let _scenario = Scenario::new(
        "a stream asks for a table's types: PostgreSQL does not load its compiler for that, which \
         on a busy host takes longer than the stream waits",
    );
    let regions = pair(SCHEMA, &latest_for("t"))?;
    regions["us"].run("INSERT INTO t VALUES (1)")?;
    regions.wait_for("SELECT count(*) FROM t", "1")?;
    let compiling = regions["us"].value(
        "SELECT count(*) FROM pg_stat_activity WHERE usename = 'region_peer_eu'
             AND pg_read_file(format('/proc/%s/maps', pid), 0, 1 << 20, true) ~ 'llvmjit'",
    )?;
    ensure!(compiling == "0", "{compiling} sessions have compiled a query");
    Ok(())
}
