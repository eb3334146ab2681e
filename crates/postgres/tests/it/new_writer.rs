//! Listing buffers and analyzing tables leave users undisturbed.

use std::time::{Duration, Instant};

use quorate_postgres::Analyzed;
use quorate_postgres::page_cache::Extent;
use tempfile::TempDir;
use tokio_postgres::NoTls;

use crate::harness::{Node, directory, node, until};

/// A table whose `ANALYZE` takes minutes.
const SLOW: &str = "CREATE TABLE slow AS SELECT generate_series(1, 300) a;
    CREATE FUNCTION nap(a int) RETURNS int IMMUTABLE LANGUAGE plpgsql
        AS 'BEGIN PERFORM pg_sleep(1); RETURN a; END';
    CREATE STATISTICS naps ON (nap(a)) FROM slow";

async fn writer() -> (TempDir, Node) {
    let root = directory();
    let node = node(root.path(), "a").await;
    node.start().await;
    node.promote(2).await;
    // Autovacuum stays on, but does not come by.
    node.sql("ALTER SYSTEM SET autovacuum_naptime = '1d'").await;
    node.sql("SELECT pg_reload_conf()").await;
    (root, node)
}

async fn wait_for_naps(node: &Node, count: &str) {
    let sql = "SELECT count(*) FROM pg_stat_activity WHERE query = 'ANALYZE public.slow'";
    until("ANALYZE begins or ends", || async { (node.sql(sql).await == count).then_some(()) })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn buffers_are_listed_without_a_trace() {
    let (_root, node) = writer().await;
    node.sql(
        "CREATE TABLE t (a int); INSERT INTO t SELECT generate_series(1, 50000);
         CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''no''; END';
         CREATE EVENT TRIGGER refuse ON ddl_command_start EXECUTE FUNCTION refuse()",
    )
    .await;
    let objects = "SELECT (SELECT count(*) FROM pg_proc) + (SELECT count(*) FROM pg_namespace)";
    let before = node.sql(objects).await;
    let list = node.admin.buffers().await.unwrap().unwrap();
    assert_eq!(node.sql(objects).await, before);
    let main_fork = format!(" {} 0 ", node.sql("SELECT pg_relation_filenode('t')").await);
    let mut bytes = 0;
    for line in list.lines() {
        let extent = Extent::parse(line).unwrap();
        extent.read(&node.options).unwrap();
        bytes += if line.contains(&main_fork) { extent.bytes() } else { 0 };
    }
    assert_eq!(bytes.to_string(), node.sql("SELECT pg_relation_size('t')").await);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pass_restores_the_counts_and_the_next_takes_only_what_was_locked() {
    let (_root, node) = writer().await;
    node.sql(
        r#"CREATE TABLE locked AS SELECT 1 a; CREATE TABLE empty (a int);
        CREATE TABLE manual WITH (fillfactor = 50, autovacuum_enabled = off) AS SELECT 1 a;
        CREATE TABLE "a ""b" AS SELECT generate_series(1, 1000) a; DELETE FROM "a ""b" WHERE a > 100;
        CREATE FUNCTION public.pg_relation_size(regclass) RETURNS int8 RETURN 0;
        ALTER DATABASE postgres SET search_path = public, pg_catalog;
        SELECT pg_stat_force_next_flush()"#,
    )
    .await;
    node.sql("SELECT pg_stat_reset()").await;
    let (user, since) = (node.client().await.unwrap(), Instant::now());
    user.batch_execute("BEGIN; LOCK locked").await.unwrap();
    assert_eq!(node.admin.analyze(since).await.unwrap(), Analyzed { tables: 1, left: 1 });
    assert_eq!(node.sql("SELECT max(n_dead_tup) FROM pg_stat_user_tables").await, "900");
    user.batch_execute("COMMIT").await.unwrap();
    assert_eq!(node.admin.analyze(since).await.unwrap(), Analyzed { tables: 1, left: 0 });
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn analyze_gives_way_to_ddl_and_ends_with_its_caller() {
    let (_root, node) = writer().await;
    node.sql(&format!("{SLOW}; CREATE TABLE later AS SELECT 1 a")).await;
    let (pass, ()) = tokio::join!(Box::pin(node.admin.analyze(Instant::now())), async {
        wait_for_naps(&node, "1").await;
        node.sql("SET lock_timeout = '5s'; ALTER TABLE slow ADD b int").await;
    });
    assert_eq!(pass.unwrap(), Analyzed { tables: 1, left: 1 });
    tokio::select! {
        pass = Box::pin(node.admin.analyze(Instant::now())) => panic!("{pass:?}"),
        () = wait_for_naps(&node, "1") => {}
    }
    tokio::time::timeout(Duration::from_secs(5), wait_for_naps(&node, "0")).await.unwrap();
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_can_be_copied_renamed_and_dropped_during_its_analyze() {
    let (_root, node) = writer().await;
    node.sql("CREATE DATABASE shop").await;
    let (client, connection) = node.admin.superuser_login("shop").connect(NoTls).await.unwrap();
    tokio::spawn(connection);
    client.batch_execute(&format!("SET search_path = public; {SLOW}")).await.unwrap();
    drop(client);
    for command in [
        "CREATE DATABASE copy TEMPLATE shop IS_TEMPLATE true",
        "ALTER DATABASE shop RENAME TO store",
        "DROP DATABASE store",
    ] {
        let (pass, ()) = tokio::join!(Box::pin(node.admin.analyze(Instant::now())), async {
            wait_for_naps(&node, "1").await;
            node.sql(command).await;
        });
        assert!(pass.unwrap().left > 0, "{command}");
    }
    node.stop().await;
}
