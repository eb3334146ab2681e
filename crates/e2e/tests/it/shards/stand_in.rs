//! All that needs no Citus. An extension with a few of its names stands in, and dblink opens the
//! sessions between groups. PostgreSQL 18 can load extensions from a test's directory.

use std::path::Path;

use anyhow::{Result, ensure};
use quorate_e2e::binary::Binary;
use quorate_e2e::shards::{admin, cluster, create, directory, join, join_with, shards};
use quorate_e2e::wire::Session;
use quorate_e2e::{Cluster, Scenario, limits, local, needs};

use super::{back_up, refused, restore, shows};

const EXTENSION: &str = "
    SET LOCAL allow_system_table_mods = on;
    CREATE TABLE pg_dist_node (nodename text UNIQUE, groupid int, shouldhaveshards bool DEFAULT false); CREATE TABLE pg_dist_transaction ();
    CREATE TABLE pg_dist_node_metadata AS SELECT jsonb '{}' metadata; CREATE TABLE pg_dist_local_group AS SELECT 0 groupid;
    CREATE TABLE pg_dist_placement (groupid int, shardid int); CREATE TABLE pg_dist_shard (shardid int, logicalrelid oid);
    CREATE TABLE pg_dist_partition (logicalrelid oid, repmodel text, colocationid int);
    CREATE FUNCTION citus_set_coordinator_host(text, int) RETURNS void LANGUAGE sql AS 'INSERT INTO pg_dist_node VALUES ($1, 0)';
    CREATE FUNCTION citus_add_node(text, int) RETURNS void LANGUAGE sql AS 'INSERT INTO pg_dist_node VALUES ($1, 1) ON CONFLICT DO NOTHING';
    CREATE FUNCTION citus_remove_node(text, int) RETURNS void LANGUAGE sql AS 'DELETE FROM pg_dist_node WHERE nodename = $1';
    CREATE FUNCTION citus_set_node_property(text, int, text, bool) RETURNS void LANGUAGE sql
        AS 'UPDATE pg_dist_node SET shouldhaveshards = $4 WHERE nodename = $1';
    CREATE FUNCTION citus_drain_node(text, int, text) RETURNS void LANGUAGE sql AS '';
    CREATE PROCEDURE citus_cleanup_orphaned_resources() LANGUAGE sql AS ''";

/// Lets every role ask the worker through its socket, as Citus would.
const ASK: &str = "
    CREATE EXTENSION dblink; CREATE FUNCTION public.ask(text) RETURNS text LANGUAGE sql SECURITY DEFINER AS $$
    SELECT * FROM public.dblink('host=/proc/self/cwd/../quorate-shards/w1 dbname=bank user=postgres', $1) it (answer text) $$";

fn write_extension(cluster: &Cluster, version: &str) -> Result<()> {
    let dir = cluster.dir().join("extension");
    std::fs::create_dir_all(&dir)?;
    std::fs::write(
        dir.join("citus.control"),
        format!("default_version = '{version}'\nschema = pg_catalog\n"),
    )?;
    Ok(std::fs::write(dir.join(format!("citus--{version}.sql")), EXTENSION)?)
}

fn with_stand_in(bin: &Path, nodes: usize) -> Result<Cluster> {
    let cluster = cluster(&Binary::find()?, bin, nodes)?;
    write_extension(&cluster, "1")?;
    std::fs::copy(
        directory(bin, "--pkglibdir")?.join("auth_delay.so"),
        cluster.dir().join("citus.so"),
    )?;
    let dir = cluster.dir().display();
    cluster.apply("n1", &format!(
        "[gateway]\nconsistency = \"eventual\"\n[postgresql]\nextension_control_path = \"{dir}:$system\"\ndynamic_library_path = \"{dir}:$libdir\""
    ))?;
    cluster.wait_until(limits::RECOVER, "the extension is found", || {
        sql(&cluster, "/* quorate: strong */ SELECT 1 / count(*) FROM pg_available_extensions WHERE name = 'citus'").ok()
    })?;
    Ok(cluster)
}

fn sql(cluster: &Cluster, sql: &str) -> Result<()> {
    Session::open(cluster.node("n1")?.gateway(), cluster.login())?.simple(sql)?.ok().map(drop)
}

/// Whether the server that answers a node's session to the worker is a standby.
fn ask(coordinator: &Cluster, node: &str) -> Result<String> {
    local::one(
        &coordinator.node(node)?.socket_dir(),
        "SELECT public.ask('SELECT current_setting(''in_hot_standby'')')",
    )
}

fn reaches(coordinator: &Cluster, node: &str) -> Result<()> {
    let answer = coordinator
        .wait_until(limits::RECOVER, "the worker answers", || ask(coordinator, node).ok())?;
    ensure!(answer == "off", "a replica has answered Citus");
    Ok(())
}

#[test]
#[ignore = "pg18"]
fn a_worker_joins_is_restored_and_leaves() -> Result<()> {
    let bin = needs::pg18()?;
    let _scenario =
        Scenario::new("a wrong worker is refused; restored groups wait until all are at one point");
    let (coordinator, worker) = (with_stand_in(&bin, 1)?, with_stand_in(&bin, 1)?);
    create(&coordinator)?;
    write_extension(&worker, "2")?;
    sql(&worker, "CREATE DATABASE bank")?;
    admin(&worker)?.simple("CREATE TABLE mine ()")?.ok()?;
    let token = shards(&coordinator, &["token"])?;
    refused(
        join_with(&token, &worker, "../w"),
        &["Citus 2, and the coordinator 1", "table public.mine", "choose a name"],
    )?;
    write_extension(&worker, "1")?;
    sql(&worker, "DROP DATABASE bank")?;
    refused(
        join_with(&coordinator.command("n1", &["token"])?, &worker, "w1"),
        &["for something else"],
    )?;
    join_with(&token, &worker, "w1").or_else(|e| worker.explain(e))?;
    refused(join_with(&token, &worker, "w2"), &["used up"])?;
    sql(&coordinator, ASK)?;
    reaches(&coordinator, "n1")?;
    let socket = coordinator.node("n1")?.data_dir().with_file_name("quorate-shards").join("w1");
    refused(local::one(&socket, "SELECT 1"), &["only the node's own PostgreSQL"])?;

    refused(shards(&coordinator, &["point", "a"]), &["- coordinator:", "- w1:"])?;
    back_up(&coordinator).and(back_up(&worker))?;
    shards(&coordinator, &["point", "a"]).and(shards(&coordinator, &["point", "b"]))?;
    restore(&worker, "b")?;
    refused(ask(&coordinator, "n1"), &["waits for `quorate shards resume`"])?;
    restore(&coordinator, "a")?;
    refused(shards(&coordinator, &["resume"]), &["w1: it is at the restore point b"])?;
    restore(&worker, "a")?;
    coordinator.command_until_done("n1", &["shards", "resume"])?;
    reaches(&coordinator, "n1")?;

    refused(shards(&worker, &["leave", "--yes"]), &["still works with coordinator"])?;
    shards(&coordinator, &["remove", "w1"])?;
    ensure!(ask(&coordinator, "n1").is_err(), "a removed worker is still reached");
    worker.wait_until(limits::RECOVER, "it knows", || {
        shards(&worker, &["status"]).ok()?.as_array()?.is_empty().then_some(())
    })
}

#[test]
#[ignore = "pg18"]
fn a_change_of_writer_ends_the_sessions_of_a_move() -> Result<()> {
    const TAKERS: &str =
        "SELECT string_agg(groupid::text, ' ') FROM pg_dist_node WHERE shouldhaveshards";
    let bin = needs::pg18()?;
    let _scenario = Scenario::new(
        "the sessions on which Citus has begun a move do not reach the next writer, and others do",
    );
    let (coordinator, worker) = (with_stand_in(&bin, 1)?, with_stand_in(&bin, 1)?);
    create(&coordinator)?;
    ensure!(admin(&coordinator)?.value(TAKERS)? == "0", "no group takes shards");
    join(&coordinator, &worker, "w1")?;
    ensure!(admin(&coordinator)?.value(TAKERS)? == "1", "not only the worker takes shards");
    sql(&coordinator, ASK)?;
    reaches(&coordinator, "n1")?;

    // In a transaction, the gateway keeps the backend that has the connections.
    let mut citus = Session::open(coordinator.node("n1")?.gateway(), coordinator.login())?;
    citus.simple("BEGIN")?.ok()?;
    for (name, statement) in [
        ("source", "CREATE PUBLICATION citus_shard_move_publication_1"),
        (
            "target",
            "CREATE SUBSCRIPTION citus_shard_move_subscription_1 CONNECTION '' PUBLICATION p WITH (connect = false)",
        ),
        ("other", "CREATE TABLE subscription ()"),
    ] {
        let to = "host=/proc/self/cwd/../quorate-shards/w1 dbname=bank user=postgres";
        citus.simple(&format!("SELECT dblink_connect('{name}', '{to}')"))?.ok()?;
        citus.simple(&format!("SELECT dblink_exec('{name}', $${statement}$$)"))?.ok()?;
    }
    let mut answers = |name: &str| {
        let sql = format!("SELECT count(*) FROM dblink('{name}', 'SELECT 1', false) it (n int)");
        anyhow::Ok(citus.value(&sql)? == "1")
    };
    ensure!(answers("source")? && answers("target")? && answers("other")?);
    let term = worker.term();
    worker.kill_postmaster("n1")?;
    worker.wait_writer_after(term)?;
    ensure!(!answers("source")? && !answers("target")?, "a move goes on with the next writer");
    ensure!(answers("other")?, "an idle session has ended");
    Ok(())
}

#[test]
#[ignore = "long, alone, pg18, 2 min"]
fn sessions_avoid_a_frozen_node_and_end_with_their_writers_lease() -> Result<()> {
    let bin = needs::pg18()?;
    let _scenario = Scenario::new(
        "a frozen host does not cut off its group, and a former writer reaches no worker",
    );
    let (coordinator, worker) = (with_stand_in(&bin, 3)?, with_stand_in(&bin, 3)?);
    create(&coordinator)?;
    join(&coordinator, &worker, "w1")?;
    sql(&coordinator, ASK)?;
    sql(&worker, "SELECT pg_create_physical_replication_slot('citus_shard_move_slot_1')")?;
    sql(&worker, "BEGIN; SELECT pg_current_xact_id(); PREPARE TRANSACTION 'old'")?;
    for finding in ["shards-consistency", "prepared-old", "shards-slot"] {
        shows(&coordinator, finding)?;
    }

    let (writer, frozen) = (coordinator.wait_writer()?, worker.wait_writer()?);
    (0..5).try_for_each(|_| reaches(&coordinator, &writer))?;
    worker.pause_host(&frozen)?;
    reaches(&coordinator, &writer)?;
    worker.resume_host(&frozen)?;

    let writer = coordinator.wait_writer()?;
    coordinator.cut_off(&writer);
    reaches(&coordinator, &coordinator.wait_other_writer(&writer)?)?;
    let is_primary = local::one(&coordinator.node(&writer)?.socket_dir(), "SHOW in_hot_standby")
        .is_ok_and(|it| it == "off");
    println!("the former writer's PostgreSQL is still a primary: {is_primary}");
    ensure!(
        !is_primary || ask(&coordinator, &writer).is_err(),
        "two writers of the coordinator reach the worker"
    );
    Ok(())
}

#[test]
#[ignore = "long, pg18"]
fn groups_learn_each_others_new_ca() -> Result<()> {
    let bin = needs::pg18()?;
    let _scenario = Scenario::new("a worker joins after a rotation, and then both groups rotate");
    let (coordinator, worker) = (with_stand_in(&bin, 1)?, with_stand_in(&bin, 1)?);
    create(&coordinator)?;
    crate::ca::rotate(&coordinator)?;
    join(&coordinator, &worker, "w1")?;
    sql(&coordinator, ASK)?;
    for group in [&worker, &coordinator, &worker] {
        crate::ca::rotate(group)?;
        reaches(&coordinator, "n1")?;
    }
    Ok(())
}

#[test]
#[ignore = "long, pg18"]
fn a_workers_prepared_transaction_survives_its_writers_return() -> Result<()> {
    let bin = needs::pg18()?;
    let _scenario =
        Scenario::new("a worker's writer diverges, is patched, writes again, and commits");
    let (coordinator, worker) = (with_stand_in(&bin, 1)?, with_stand_in(&bin, 3)?);
    create(&coordinator)?;
    join(&coordinator, &worker, "w1")?;
    sql(&coordinator, ASK)?;
    let through = |it: &str| {
        local::one(&coordinator.node("n1")?.socket_dir(), &format!("SELECT public.ask($${it}$$)"))
    };
    reaches(&coordinator, "n1")?;
    through("BEGIN; CREATE TABLE public.kept AS SELECT 7; PREPARE TRANSACTION 'citus'")?;
    worker.wait_healthy()?;
    let first = worker.wait_writer()?;
    worker.cut_off(&first);
    local::query(&worker.node(&first)?.socket_dir(), "CHECKPOINT")?;
    worker.wait_other_writer(&first)?;
    worker.heal();
    worker.wait_healthy_within(limits::REJOIN)?;
    ensure!(
        worker.node(&first)?.log().contains("patched the data directory"),
        "{}",
        worker.portrait()
    );
    worker.command_until_done(&first, &["switchover", "--to", &first])?;
    reaches(&coordinator, "n1")?;
    through("COMMIT PREPARED 'citus'")?;
    ensure!(through("TABLE public.kept")? == "7");
    Ok(())
}
