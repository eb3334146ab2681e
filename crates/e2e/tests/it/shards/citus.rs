//! With the real Citus: transfers across shards under faults, moves and restores.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use quorate_e2e::binary::Binary;
use quorate_e2e::cable::Affected;
use quorate_e2e::shards::{admin, citus_bin, cluster, create, join, shards};
use quorate_e2e::{Cluster, Scenario, limits, needs};

use super::transfers::{Transfers, check};
use super::{back_up, refused, restore, shows};
use crate::major_version::{MAJOR, upgrade, use_new_programs};

/// A coordinator and two workers.
fn groups(bin: &std::path::Path, nodes: usize) -> Result<Vec<Cluster>> {
    let mut all = vec![cluster(&Binary::find()?, bin, nodes)?];
    create(&all[0])?;
    for name in ["w1", "w2"] {
        let worker = cluster(all[0].binary(), bin, nodes)?;
        join(&all[0], &worker, name).or_else(|e| worker.explain(e))?;
        all.push(worker);
    }
    Ok(all)
}

/// Two transactions lock accounts on two workers, in opposite orders. Citus must cancel one.
fn deadlock(coordinator: &Cluster) -> Result<()> {
    let one_of_each = "SELECT min(id) FROM generate_series(0, 99) id JOIN pg_dist_placement
        ON shardid = get_shard_id_for_distribution_column('accounts', id) GROUP BY groupid";
    let ids: Vec<String> = admin(coordinator)?
        .simple(one_of_each)?
        .ok()?
        .rows()
        .into_iter()
        .flatten()
        .flatten()
        .collect();
    let lock = |at: usize| format!("SELECT FROM accounts WHERE id = {} FOR UPDATE", ids[at]);
    let [mut first, mut second] = [admin(coordinator)?, admin(coordinator)?];
    first.simple(&format!("BEGIN; {}", lock(0)))?.ok()?;
    second.simple(&format!("BEGIN; {}", lock(1)))?.ok()?;
    let sql = lock(1);
    let other = std::thread::spawn(move || first.simple(&sql));
    let codes =
        [second.simple(&lock(0))?.code(), other.join().expect("the client panicked")?.code()];
    ensure!(codes.contains(&"40P01".to_owned()), "{codes:?}");
    Ok(())
}

#[test]
#[ignore = "long, alone, citus"]
fn transfers_survive_faults_in_each_group() -> Result<()> {
    let bin = citus_bin()?;
    let scenario = Scenario::new(
        "each group's writer hands over, dies, is cut off and freezes: the sum and all transfers stay",
    );
    let mut all = groups(&bin, 3)?;
    let transfers = Transfers::start(&all[0])?;
    transfers.flow(&all[0])?;
    for fault in ["switchover", "kill PostgreSQL", "kill", "partition", "freeze"] {
        for at in 0..all.len() {
            let (group, begun) = (&mut all[at], Instant::now());
            let (writer, term) = (group.wait_writer()?, group.term());
            match fault {
                "switchover" => drop(group.command_until_done(&writer, &["switchover"])?),
                "kill PostgreSQL" => group.kill_postmaster(&writer)?,
                "kill" => group.kill_quorate(&writer)?,
                // It still reaches the other groups.
                "partition" => group.cut_off(&writer),
                _ => group.pause_host(&writer)?,
            }
            group.wait_writer_after(term)?;
            transfers.flow(&all[0])?;
            scenario.step(format!(
                "{fault} in group {at}: transfers flow after {:.1?}",
                begun.elapsed()
            ));
            match fault {
                "kill" => all[at].restart(&writer)?,
                "freeze" => all[at].resume_host(&writer)?,
                _ => all[at].heal(),
            }
            all[at].wait_healthy_within(limits::REJOIN)?;
        }
    }
    scenario.step(transfers.settle(&all[0])?);
    ensure!(admin(&all[0])?.value("SHOW ssl")? == "off");
    Ok(())
}

#[test]
#[ignore = "long, alone, citus"]
fn a_failover_of_the_target_aborts_a_move() -> Result<()> {
    const MOVE: &str = "SELECT citus_move_shard_placement(shardid, a.nodeid, b.nodeid)
        FROM pg_dist_shard, pg_dist_node a, pg_dist_node b WHERE a.groupid = 0 AND b.groupid > 0";
    const PAID: &str = "SELECT count(*) FROM orders WHERE id > 0";
    let bin = citus_bin()?;
    let _scenario = Scenario::new(
        "a move's target confirms rows that its standbys lack, and fails over: the move fails, and the \
         next one keeps all rows",
    );
    let coordinator = cluster(&Binary::find()?, &bin, 1)?;
    create(&coordinator)?;
    let mut db = admin(&coordinator)?;
    db.simple("CREATE TABLE orders (id int PRIMARY KEY)")?.ok()?;
    db.simple("SELECT create_distributed_table('orders', 'id', shard_count => 1)")?.ok()?;
    let worker = cluster(coordinator.binary(), &bin, 3)?;
    join(&coordinator, &worker, "w1")?;
    let writer = worker.wait_healthy()?.writer.context("no writer")?;
    let mut wait = |sql: &str| {
        coordinator.wait_until(limits::REJOIN, sql, || (db.value(sql).ok()? == "t").then_some(()))
    };

    // This lock of Citus's own tests stops a move after its slot exists, and before it copies.
    let (mut paying, mut late, mut mover) =
        (admin(&coordinator)?, admin(&coordinator)?, admin(&coordinator)?);
    late.simple("BEGIN; SELECT pg_advisory_xact_lock(55152, 44000)")?.ok()?;
    mover.simple("BEGIN; SET LOCAL citus.running_under_citus_test_suite = on")?.ok()?;
    let moving = std::thread::spawn(move || mover.simple(MOVE)?.ok().map(drop));
    let is_blocked = "SELECT count(*) > 0 FROM pg_locks WHERE NOT granted";
    wait(is_blocked)?;
    // The move waits for both transactions before it blocks writes.
    let mut long = admin(&coordinator)?;
    long.simple("BEGIN; INSERT INTO orders VALUES (0)")?.ok()?;
    paying.simple("BEGIN; INSERT INTO orders SELECT generate_series(1, 100)")?.ok()?;
    late.simple("COMMIT")?.ok()?;
    wait(&format!("{is_blocked} AND objid <> 44000"))?;

    worker.partition_for(&worker.others(&writer).join(" "), &Affected::Only(["wal"].into()));
    let position = paying.value("SELECT pg_current_wal_insert_lsn()")?;
    paying.simple("COMMIT")?.ok()?;
    wait(&format!(
        "SELECT bool_and(confirmed_flush_lsn > '{position}') FROM pg_replication_slots"
    ))?;
    worker.kill_postmaster(&writer)?;
    worker.wait_other_writer(&writer)?;
    worker.heal();
    long.simple("COMMIT")?.ok()?;
    refused(moving.join().expect("the client panicked"), &["connection"])?;
    ensure!(db.value(PAID)? == "100");
    worker.wait_healthy_within(limits::REJOIN)?;
    db.simple("CALL citus_cleanup_orphaned_resources()")?.ok()?;
    db.simple(MOVE)?.ok()?;
    ensure!(db.value(PAID)? == "100");
    Ok(())
}

#[test]
#[ignore = "long, alone, citus"]
fn a_worker_joins_all_groups_restore_and_a_worker_leaves() -> Result<()> {
    let bin = citus_bin()?;
    let scenario = Scenario::new(
        "shards move under load; one group comes back on a new host, and the others in place",
    );
    let mut all = groups(&bin, 1)?;
    let transfers = Transfers::start(&all[0])?;
    all.push(cluster(all[0].binary(), &bin, 1)?);
    join(&all[0], &all[3], "w3")?;
    let mut db = admin(&all[0])?;
    db.simple("SELECT citus_rebalance_start(rebalance_strategy => 'by_shard_count')")?.ok()?;
    all[0].wait_until(limits::REJOIN, "the rebalance ends", || {
        db.value("SELECT state FROM pg_dist_background_job")
            .ok()
            .filter(|state| state == "finished")
    })?;
    let status = shards(&all[0], &["status"])?;
    ensure!((1..=3).all(|at| status[at]["facts"]["shards"] == 4), "{status}");
    scenario.step("rebalanced");

    let archives = all.iter().map(back_up).collect::<Result<Vec<_>>>()?;
    transfers.flow(&all[0])?;
    let before = transfers.acknowledged();
    scenario.step(shards(&all[0], &["point", "noon"])?);
    transfers.flow(&all[0])?;
    let after = transfers.acknowledged();
    scenario.step(transfers.settle(&all[0])?);

    deadlock(&all[0])?;
    for group in &all[..2] {
        group.command("n1", &["drill", "restore", "--yes", "--no-html"])?;
    }
    all[..3].iter().try_for_each(|group| restore(group, "noon"))?;
    shows(&all[0], "shards-held")?;
    refused(shards(&all[0], &["resume"]), &["w3: it was not restored"])?;
    all[3].destroy_hosts()?;
    all[3].init_from(&[
        "--from-archive",
        &archives[3],
        "--to",
        "noon",
        "--postgres-bin",
        &bin.to_string_lossy(),
    ])?;
    all[3].wait_writer()?;
    join(&all[0], &all[3], "w3")?;
    all[0].command_until_done("n1", &["shards", "resume"])?;
    let restored = check(&all[0], &before)?;
    ensure!(restored.len() < after.len(), "transfers from after the point are back");
    scenario.step(format!("restored with {} transfers", restored.len()));

    let status = shards(&all[0], &["remove", "w1"]).or_else(|e| all[0].explain(e))?;
    ensure!(status.as_array().map(Vec::len) == Some(3), "{status}");
    drop(all.remove(1));
    ensure!(check(&all[0], &before)? == restored);
    Ok(())
}

#[test]
#[ignore = "long, alone, citus, citus-old"]
fn all_groups_change_their_major_version() -> Result<()> {
    let new = citus_bin()?;
    let old = needs::path("citus-old", "QUORATE_E2E_CITUS_OLD_BIN")?;
    let scenario = Scenario::new("the sum and all transfers stay, and shards move as before");
    let all = groups(old.as_ref(), 2)?;
    let transfers = Transfers::start(&all[0])?;
    transfers.flow(&all[0])?;
    all.iter().try_for_each(|group| use_new_programs(group, &new))?;
    let check = ["upgrade", "prepare", "18", "--check", "--no-rehearsal"];
    all[0].refuses("n1", &check, &["no stream carries the metadata of Citus"])?;
    transfers.paused(|| {
        admin(&all[2])?.simple("BEGIN; PREPARE TRANSACTION 'left'")?.ok()?;
        let switch = ["upgrade", "switch", "--simple", "18", "--no-rehearsal"];
        all[2].refuses("n1", &switch, &["cannot keep prepared transactions"])?;
        admin(&all[2])?.simple("ROLLBACK PREPARED 'left'")?.ok()?;
        for (at, group) in all.iter().enumerate().rev() {
            upgrade(group, &["switch", "--simple", "18"])?;
            upgrade(group, &["finish", "--yes"])?;
            let major = admin(group)?.simple(MAJOR)?.ok()?.rows();
            ensure!(major == [[Some("18".to_owned())]], "{major:?}");
            scenario.step(format!("group {at} runs 18"));
        }
        Ok(())
    })?;
    transfers.flow(&all[0])?;
    all[1].command_until_done("n1", &["switchover"])?;
    transfers.flow(&all[0])?;
    let one_move =
        "SELECT citus_move_shard_placement(shardid, source.nodeid, target.nodeid, 'block_writes')
        FROM pg_dist_placement JOIN pg_dist_node source USING (groupid), pg_dist_node target
        WHERE shardid = get_shard_id_for_distribution_column('accounts', 1)
            AND target.groupid NOT IN (0, source.groupid)";
    admin(&all[0])?.simple(one_move)?.ok()?;
    transfers.flow(&all[0])?;
    scenario.step(transfers.settle(&all[0])?);
    Ok(())
}
