//! Restored backups: they get their WAL while they replay, up to a record.

use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use quorate_core::{Lsn, TimelineId};
use quorate_postgres::{
    Error, Past, Restore, ServerOptions, begin_restore, home, read_control_data, restore,
};

use crate::harness::{Node, directory, node, node_without_data};

/// A backup of a running server, without WAL.
fn copy(of: &Node, into: &Path) -> ServerOptions {
    let options = home(of.options.install.clone(), of.options.run_as.clone(), into);
    assert!(!begin_restore(&options, into, 1).unwrap());
    let mut command = Command::new(options.install.tool("pg_basebackup"));
    command.args(["-X", "none", "-c", "fast", "--no-manifest", "-D"]).arg(&options.data_dir);
    command.arg(format!("--dbname=host={} user=quorate", of.options.run_dir.display()));
    if let Some(user) = &options.run_as {
        command.gid(user.gid).uid(user.uid);
    }
    assert!(command.current_dir("/").status().unwrap().success());
    options
}

/// Copies the histories and the first so many segments of a server's WAL to another one. Returns whether these
/// were all.
fn feed(from: &ServerOptions, to: &ServerOptions, segments: usize) -> Result<bool, Error> {
    let [from, into] = [from, to].map(|options| options.data_dir.join("pg_wal"));
    let names = std::fs::read_dir(&from).unwrap().map(|entry| entry.unwrap().file_name());
    let names = names.map(|name| name.into_string().unwrap());
    let (mut all, histories): (Vec<_>, Vec<_>) =
        names.filter(|name| name.starts_with("0000")).partition(|name| name.len() == 24);
    all.sort();
    for name in histories.iter().chain(all.iter().take(segments)) {
        if !into.join(name).exists() {
            let unfinished = into.join("unfinished");
            std::fs::copy(from.join(name), &unfinished).unwrap();
            let owner = to.run_as.as_ref();
            chown(&unfinished, owner.map(|user| user.uid), owner.map(|user| user.gid)).unwrap();
            std::fs::rename(&unfinished, into.join(name)).unwrap();
        }
    }
    Ok(all.len() <= segments)
}

async fn run(of: &Node, options: &ServerOptions, last_record: Lsn) -> Past {
    let from = read_control_data(options).await.unwrap().redo;
    let settings = &[("work_mem".to_owned(), "17MB".to_owned())];
    let setup =
        Restore { options, last_record, settings, timeline: TimelineId(7), from, held_at: None };
    // One more with each look.
    let mut segments = 0;
    let feed = |_: Lsn| {
        segments += 1;
        feed(&of.options, options, segments)
    };
    let restored = restore(&setup, feed, |_| {}).await;
    restored.unwrap_or_else(|err| {
        panic!("{err}\n{}", std::fs::read_to_string(&options.log_file).unwrap())
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_backup_ends_with_its_last_record() {
    let root = directory();
    let a = node(root.path(), "a").await;
    a.start().await;
    a.promote(7).await;
    a.sql("CREATE TABLE t AS SELECT 1 AS i").await;
    let options = copy(&a, &root.path().join("look"));
    // Several segments, so that it waits for some of them.
    for _ in 0..3 {
        a.sql("INSERT INTO t SELECT 2; SELECT pg_switch_wal()").await;
    }
    a.sql("INSERT INTO t SELECT 3").await;
    let last_record = a.sql("SELECT pg_current_wal_insert_lsn()").await.parse().unwrap();
    a.sql("SELECT pg_create_restore_point('the last record')").await;
    a.sql("DELETE FROM t WHERE i = 1; SELECT pg_switch_wal()").await;
    let server = node_without_data(run(&a, &options, last_record).await.options);
    assert_eq!(server.sql("SELECT string_agg(i::text, ',' ORDER BY i) FROM t").await, "1,2,2,2,3");
    assert_eq!(server.sql("SHOW work_mem").await, "17MB");
    let refused = server.try_sql("DELETE FROM t").await.unwrap_err();
    assert_eq!(refused.code().unwrap().code(), "25006");
    quorate_postgres::kill_leftovers(&options).unwrap();
}
