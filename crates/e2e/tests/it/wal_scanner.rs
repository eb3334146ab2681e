//! The scanner of commits beside `pg_waldump`. `QUORATE_E2E_POSTGRES_BIN` selects another version.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Result, ensure};
use quorate_core::Lsn;
use quorate_e2e::plain_server::PlainServer;
use quorate_e2e::{needs, postgres};
use quorate_wal::CommitScanner;

const SEGMENT_BYTES: u64 = 4 << 20;

/// Each kind of commit record, with long lists, and records that cross pages and segments.
const STATEMENTS: [&str; 16] = [
    "CREATE TABLE t (i int, pad text)",
    "INSERT INTO t SELECT i, repeat('x', 200) FROM generate_series(1, 40000) i",
    "BEGIN; INSERT INTO t VALUES (1); ROLLBACK",
    "DO $$ BEGIN FOR i IN 1..3000 LOOP BEGIN INSERT INTO t VALUES (i); \
     EXCEPTION WHEN others THEN NULL; END; END LOOP; END $$",
    "SELECT pg_switch_wal()",
    "DO $$ BEGIN FOR i IN 1..500 LOOP INSERT INTO t VALUES (i); COMMIT; END LOOP; END $$",
    "BEGIN; CREATE TABLE u (a text); SAVEPOINT s; DROP TABLE t; PREPARE TRANSACTION 'kept'",
    "CREATE TABLE v ()",
    "COMMIT PREPARED 'kept'",
    "BEGIN; DROP TABLE u; PREPARE TRANSACTION 'withdrawn'",
    "ROLLBACK PREPARED 'withdrawn'",
    "SELECT pg_logical_emit_message(true, 'large', repeat('y', 9000000))",
    "SELECT pg_replication_origin_create('o'), pg_replication_origin_session_setup('o')",
    "TRUNCATE u",
    "CHECKPOINT",
    "CREATE DATABASE other",
];

#[test]
fn the_scanner_finds_the_commits_that_pg_waldump_lists() -> Result<()> {
    compare(&postgres::bin_dir()?)
}

#[test]
#[ignore = "pg18"]
fn the_scanner_finds_the_commits_of_postgresql_18() -> Result<()> {
    compare(&needs::pg18()?)
}

fn compare(bin: &Path) -> Result<()> {
    let dir = tempfile::tempdir()?;
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755))?;
    let settings =
        ["max_prepared_transactions=2", "wal_level=logical", "wal_keep_size=1GB", "fsync=off"];
    let (home, initdb) = (dir.path().join("server"), ["--wal-segsize=4".to_owned()]);
    let server = PlainServer::start(bin, &home, &initdb, &settings.map(str::to_owned))?;
    let position =
        || anyhow::Ok(server.sql(&["SELECT pg_current_wal_flush_lsn()"])?.parse::<Lsn>()?);
    let from = position()?;
    server.sql(&STATEMENTS)?;
    let (to, wal) = (position()?, home.join("data/pg_wal"));

    let mut dump = server.client("pg_waldump")?;
    dump.args(["-r", "Transaction", "-s", &from.to_string(), "-e", &to.to_string(), "-p"])
        .arg(&wal);
    let dump = String::from_utf8(dump.stdout(Stdio::piped()).output()?.stdout)?;
    let listed: Vec<(Lsn, u32)> = dump.lines().filter_map(commit).collect();
    ensure!(listed.len() > 500, "pg_waldump lists only {} commits", listed.len());

    let (mut scanner, mut found) = (CommitScanner::new(from, SEGMENT_BYTES), Vec::new());
    while scanner.position() < to {
        let at = scanner.position();
        let name =
            format!("00000001{:08X}{:08X}", at.0 >> 32, (at.0 & 0xFFFF_FFFF) / SEGMENT_BYTES);
        let segment = fs::read(wal.join(name))?;
        let rest = &segment[(at.0 % SEGMENT_BYTES) as usize..];
        for part in rest[..rest.len().min(to.bytes_since(at) as usize)].chunks(5000) {
            scanner.push(scanner.position(), part, |commit| found.push((commit.at, commit.xid)))?;
        }
    }
    assert_eq!(found, listed);
    Ok(())
}

/// The position and the transaction in a line of `pg_waldump`, if it is a commit's.
fn commit(line: &str) -> Option<(Lsn, u32)> {
    let after = |label: &str| line.split_once(label)?.1.trim_start().split([',', ':']).next();
    let xid =
        after("desc: COMMIT_PREPARED ").or_else(|| after("desc: COMMIT ").and(after("tx:")))?;
    Some((after("lsn:")?.parse().ok()?, xid.parse().ok()?))
}
