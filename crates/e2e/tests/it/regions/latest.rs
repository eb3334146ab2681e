//! The rule `latest`, and the repairs that replace a stream.

use anyhow::{Context, Result, ensure};
use quorate_e2e::regions::{Region, Regions};
use quorate_e2e::{Cluster, Scenario, postgres};

use super::{newest, pair};
use crate::carried::READY;

/// The names need quotes, and the database prints values with a loss.
const SCHEMA: &str = r#"
    ALTER DATABASE shop SET DateStyle = 'SQL, DMY'; ALTER DATABASE shop SET extra_float_digits = -3;
    CREATE TABLE "a'b" (id int PRIMARY KEY, "x""y" text, big text, at timestamptz, f float8, j json);
    ALTER TABLE "a'b" ALTER big SET STORAGE EXTERNAL"#;
const TABLE: &str = r#""a'b""#;
const RULE: &str = r#""public.a'b" = { writes = "anywhere", conflict = "latest" }"#;
const ROWS: &str =
    r#"SELECT coalesce(string_agg(id || "x""y", ' ' ORDER BY id), '') FROM "a'b" WHERE id < 100"#;
const CONFLICTS: &str = "SELECT coalesce(string_agg(concat_ws(' ', key ->> 0, kind, applied), ', '
    ORDER BY id), '') FROM quorate.conflict";

fn set(region: &Region, id: u32, text: &str) -> Result<()> {
    region.run(&format!(r#"UPDATE {TABLE} SET "x""y" = '{text}' WHERE id = {id}"#))
}

fn insert(region: &Region, id: u32, text: &str) -> Result<()> {
    region.run(&format!(
        r#"INSERT INTO {TABLE} VALUES ({id}, '{text}', repeat('ä', 9000), '2026-01-02', 0.1::float8 + 0.2, '["\\", 1]')"#
    ))
}

fn delete(region: &Region, id: u32) -> Result<()> {
    region.run(&format!("DELETE FROM {TABLE} WHERE id = {id}"))
}

#[test]
fn two_regions_end_equal_after_a_partition() -> Result<()> {
    let scenario = Scenario::new(
        "two regions insert, update and delete the same rows, also while they are cut off from each \
         other: the latest change of each row wins in both, and every conflict is recorded",
    );
    let regions = pair(SCHEMA, RULE)?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    (1..=3).try_for_each(|id| insert(us, id, "u"))?;
    (4..=7).try_for_each(|id| insert(eu, id, "e"))?;
    regions.wait_for(ROWS, "1u 2u 3u 4e 5e 6e 7e")?;
    set(eu, 1, "e")?;
    delete(us, 7)?;
    regions.wait_for(ROWS, "1e 2u 3u 4e 5e 6e")?;
    regions.wait_for(CONFLICTS, "")?;

    scenario.step("partition");
    regions.cut_off("eu");
    // The winner has not changed the large value, which its stream therefore omits.
    us.run(&format!("UPDATE {TABLE} SET big = repeat('b', 9000) WHERE id = 1"))?;
    set(eu, 1, "late")?;
    set(us, 2, "early")?;
    delete(eu, 2)?;
    delete(us, 3)?;
    set(eu, 3, "late")?;
    delete(us, 4)?;
    delete(eu, 4)?;
    set(eu, 5, "early")?;
    us.run(&format!("UPDATE {TABLE} SET id = 15 WHERE id = 5"))?;
    insert(eu, 8, "early")?;
    insert(us, 8, "late")?;
    insert(us, 9, "early")?;
    eu.run(&format!(
        "BEGIN; INSERT INTO {TABLE} VALUES (9, 'x'); DELETE FROM {TABLE} WHERE id = 9; COMMIT"
    ))?;
    us.wait_for(ROWS, "1e 2early 6e 8late 9early 15e")?;
    eu.wait_for(ROWS, "1late 3late 5early 6e 8early")?;

    scenario.step("heal");
    regions.heal();
    regions.wait_for(ROWS, "1late 3late 6e 8late 15e")?;
    us.wait_for(
        CONFLICTS,
        "1 update_origin_differs t, 2 delete_origin_differs t, 3 update_deleted t, \
         5 update_deleted f, 8 insert_exists f, 9 insert_exists t",
    )?;
    eu.wait_for(
        CONFLICTS,
        "1 update_origin_differs f, 2 update_deleted f, 3 delete_origin_differs f, \
         5 delete_origin_differs t, 8 insert_exists t, 9 insert_deleted f",
    )?;
    let listed = eu.command(&["conflicts", "--most", "2"])?;
    ensure!(
        listed[0]["local_row"]["x\"y"] == "early" && listed[0]["remote_row"]["x\"y"] == "late",
        "{listed}"
    );

    scenario.step("keys that return to their former states still have newer versions");
    regions.cut_off("eu");
    set(us, 3, "early")?;
    ["other", "late"].into_iter().try_for_each(|text| set(eu, 3, text))?;
    regions.heal();
    // A change that follows a conflict at once would skip the fast path.
    regions.wait_streams()?;
    regions.cut_off("eu");
    insert(us, 10, "early")?;
    insert(eu, 10, "late").and_then(|()| delete(eu, 10))?;
    regions.heal();
    regions.wait_streams()?;
    regions.wait_for(ROWS, "1late 3late 6e 8late 15e")?;

    scenario.step("a change that waits for a local transaction");
    // The applier must read the version that the local transaction has committed meanwhile. Its
    // rollbacks must not count as progress.
    let mut local = eu.session()?;
    local.simple(&format!(r#"BEGIN; UPDATE {TABLE} SET "x""y" = 'waited' WHERE id = 6"#))?.ok()?;
    us.run(&format!(r#"INSERT INTO {TABLE} VALUES (7, 'kept'); UPDATE {TABLE} SET "x""y" = 'early' WHERE id = 6"#))?;
    let waits = "FROM pg_stat_activity WHERE wait_event = 'transactionid'";
    eu.wait_for(&format!("SELECT count(pg_terminate_backend(pid)) {waits}"), "1")?;
    local.simple("COMMIT")?.ok()?;
    regions.wait_for(ROWS, "1late 3late 6waited 7kept 8late 15e")?;

    scenario.step("a large transaction with one conflict");
    // Row 8 keeps an older tombstone. It changes first on the fast path, and then key by key.
    delete(eu, 8)?;
    insert(eu, 8, "again")?;
    regions.wait_for(ROWS, "1late 3late 6waited 7kept 8again 15e")?;
    regions.cut_off("eu");
    us.run(&format!(
        "UPDATE {TABLE} SET f = 1 WHERE id = 8;
         INSERT INTO {TABLE} SELECT n, repeat('x', 500) FROM generate_series(100, 4099) n;
         UPDATE {TABLE} SET f = id WHERE id >= 100; DELETE FROM {TABLE} WHERE id >= 3100;
         UPDATE {TABLE} SET f = 2 WHERE id IN (8, 2000)"
    ))?;
    insert(eu, 2000, "late")?;
    regions.heal();
    regions.wait_for(
        &format!("SELECT count(*) || ' ' || count(big) FROM {TABLE} WHERE id >= 100"),
        "3000 1",
    )?;
    let conflicts = eu.value(CONFLICTS)?;
    ensure!(!conflicts.contains("8 update"), "row 8 has a false conflict: {conflicts}");
    // Only a row that goes key by key gets such a record.
    let singly = eu.value("SELECT count(*) FROM quorate.keys_1 WHERE kind = 'version'")?;
    ensure!(singly.parse::<u32>()? < 100, "one conflict has sent {singly} rows key by key");

    scenario.step("a late chunk of a comparison reads only its own keys");
    let read = r#"SELECT pg_stat_get_xact_tuples_returned('"a''b_pkey"'::regclass)"#;
    local.simple("BEGIN; SET LOCAL plan_cache_mode = force_generic_plan")?.ok()?;
    let before: u64 = local.value(read)?.parse()?;
    local.simple(r#"SELECT quorate.states('public.a''b', '["3000"]', NULL, 0, 10, 9999)"#)?.ok()?;
    let keys = local.value(read)?.parse::<u64>()? - before;
    ensure!((10..500).contains(&keys), "a chunk of 10 keys has read {keys} index entries");
    local.simple("COMMIT")?.ok()?;
    for region in &regions.all {
        let has_failed = region.cluster.nodes()[0].log().contains("File exists");
        ensure!(!has_failed, "a promotion has failed as {} became a region", region.name);
    }
    regions.check(TABLE)
}

#[test]
#[ignore = "long"]
fn repairs_replace_a_lost_slot_and_undo_damage() -> Result<()> {
    let scenario = Scenario::new(
        "a region loses its peer's slot, and later some rows: comparisons bring inserts, updates and \
         deletes, and keep the newer local changes",
    );
    let regions = pair(SCHEMA, RULE)?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    (1..=5).try_for_each(|id| insert(us, id, "u"))?;
    regions.wait_for(ROWS, "1u 2u 3u 4u 5u")?;
    regions.cut_off("eu");
    set(eu, 5, "lost")?;
    [1, 2, 5].into_iter().try_for_each(|id| set(us, id, "new"))?;
    delete(us, 3)?;
    insert(us, 6, "new")?;
    set(eu, 2, "newer")?;
    us.cluster.command("n1", &["slots", "drop", "region_eu", "--yes"])?;
    regions.heal();
    regions.wait_for(ROWS, "1new 2newer 4u 5new 6new")?;
    eu.wait_for("SELECT local_row ->> 'x\"y' FROM quorate.conflict WHERE key = '[\"5\"]'", "lost")?;
    regions.check(TABLE)?;

    scenario.step("changes that no stream carries");
    let now = us.value("SELECT quorate.micros(now())")?;
    regions.wait_for(&format!("SELECT horizon > {now} FROM quorate.heartbeat"), "t")?;
    eu.run(&format!(
        r#"SELECT pg_replication_origin_create('damage'); SELECT pg_replication_origin_session_setup('damage');
           SET SESSION AUTHORIZATION quorate_apply; SELECT pg_replication_origin_xact_setup('0/1', '2001-01-01');
           DELETE FROM {TABLE} WHERE id = 1; UPDATE {TABLE} SET "x""y" = 'bad' WHERE id = 4; COMMIT;
           RESET SESSION AUTHORIZATION; SELECT pg_replication_origin_session_reset()"#
    ))?;
    ensure!(regions.compare(TABLE).is_err(), "the script has missed the damage");
    ensure!(eu.command(&["compare"])?["peers"]["us"]["repaired"] == 2);
    regions.wait_for(ROWS, "1new 2newer 4u 5new 6new")?;

    scenario.step("a write waits until the clock is past the row's version");
    eu.run("INSERT INTO quorate.keys_1 (key1, kind, at, region) VALUES
            (20, 'deleted', quorate.micros(now() + '1 s'), 'us'), (21, 'deleted', quorate.micros(now() + '1 h'), 'us')")?;
    let ahead = eu.value("SELECT at FROM quorate.keys_1 WHERE key1 = 20")?;
    insert(eu, 20, "late")?;
    eu.wait_for(
        &format!("SELECT quorate.committed(xmin) > {ahead} FROM {TABLE} WHERE id = 20"),
        "t",
    )?;
    eu.rejects(&format!("INSERT INTO {TABLE} VALUES (21)"), "ahead of the writer's clock")?;
    eu.run("DELETE FROM quorate.keys_1 WHERE key1 = 21")?;
    regions.check(TABLE)
}

#[test]
#[ignore = "long, pg18"]
fn both_streams_continue_after_a_failover() -> Result<()> {
    let _scenario = Scenario::new(
        "the writer of one region is killed while both regions insert rows: its standby has the \
         other region's slot, and every acknowledged row reaches both regions without a copy",
    );
    postgres::decoding_bin_dir()?;
    let mut regions =
        Regions::start(SCHEMA, RULE, vec![("us", newest(3)?), ("eu", Cluster::of(1))])?;
    let writer = regions["us"].cluster.wait_healthy()?.writer.context("no writer")?;
    let mut ids = 100..;
    let mut write = |regions: &Regions| {
        regions.all.iter().zip(&mut ids).try_for_each(|(r, id)| insert(r, id, "x"))
    };
    let us = &regions["us"].cluster;
    us.wait_until(READY, "both standbys have the other region's slot", || {
        let slots = us.command(&writer, &["slots"]).ok()?;
        let nodes = slots["carried"]["region_eu"]["nodes"].as_object()?;
        (nodes.values().filter(|node| node["stage"] == "ready").count() == 2).then_some(())
    })?;
    let gaps = |regions: &Regions| {
        regions["eu"].cluster.nodes()[0].log().matches("the stream has a gap").count()
    };
    let before = gaps(&regions);
    (0..10).try_for_each(|_| write(&regions))?;
    regions.get_mut("us")?.cluster.kill_quorate(&writer)?;
    insert(&regions["eu"], 1, "meanwhile")?;
    regions["us"].cluster.wait_other_writer(&writer)?;
    (0..10).try_for_each(|_| write(&regions))?;
    regions.wait_for(ROWS, "1meanwhile")?;
    regions.wait_for(&format!("SELECT count(*) FROM {TABLE} WHERE id >= 100"), "40")?;
    regions.wait_for(CONFLICTS, "")?;
    ensure!(gaps(&regions) == before, "the stream had a gap");
    regions.check(TABLE)
}
