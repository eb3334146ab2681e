//! Regions join under load, and a region is lost for good.

use std::time::Instant;

use anyhow::{Result, ensure};
use quorate_e2e::regions::{Region, Regions};
use quorate_e2e::{Cluster, Scenario, limits};

use super::{pair, under_load};

const SCHEMA: &str = "
    CREATE TABLE orders (id bigserial PRIMARY KEY, region text NOT NULL, v text);
    CREATE TABLE totals (id int PRIMARY KEY, n bigint NOT NULL)";
const RULES: &str = r#"
    "public.orders" = { writes = "owner", owner = "region" }
    "public.totals" = { writes = "anywhere", conflict = "merge", merge = { n = "counter" } }"#;

#[test]
#[ignore = "long, alone"]
fn a_copy_ends_although_rows_keep_arriving() -> Result<()> {
    let _scenario = Scenario::new("a region joins while each chunk of its copy finds new rows");
    let mut regions = Regions::start(SCHEMA, RULES, vec![("us", Cluster::of(1))])?;
    regions.connect(Region::start("eu", Cluster::of(1), SCHEMA)?)?;
    regions["us"].wait_for("SELECT count(*) FROM quorate.exchanged", "2")?;
    // A function in front of the real one inserts a row before each chunk is read.
    regions["us"].run(
        "ALTER FUNCTION quorate.read_recent RENAME TO real_keys;
         CREATE FUNCTION quorate.read_recent(text, jsonb, jsonb, bigint, int, int)
         RETURNS TABLE (key text, at bigint, region text, literal text, parked text, parts text)
         LANGUAGE sql SECURITY DEFINER AS $$
             INSERT INTO public.orders (region, v) VALUES ('us', 'during the copy');
             SELECT * FROM quorate.real_keys($1, $2, $3, $4, $5, $6) $$",
    )?;
    regions["us"].run("INSERT INTO orders (region, v) VALUES ('us', 'before the copy')")?;
    regions.join_last()?;
    regions["eu"].command(&["compare"])?;
    regions.wait_streams()?;
    regions["eu"].wait_for("SELECT count(DISTINCT v) FROM orders", "2")?;
    regions.compare("orders").map(drop)
}

#[test]
#[ignore = "long, alone"]
fn a_region_joins_under_load_and_another_is_lost() -> Result<()> {
    let scenario = Scenario::new(
        "a third region joins while the others write; then a region is lost after only one peer has \
         received its last commit, and another region takes over its rows",
    );
    let mut regions = pair(SCHEMA, RULES)?;
    regions["us"]
        .run("INSERT INTO orders (region, v) SELECT 'us', n FROM generate_series(1, 12000) n")?;
    regions["eu"].run("INSERT INTO orders (region, v) VALUES ('eu', 'first')")?;
    let third = Region::start("ap", Cluster::of(1), SCHEMA)?;
    regions.connect(third)?;
    let write = |region: &str, n: u64| {
        format!(
            "INSERT INTO orders (region, v) VALUES ('{region}', 'load');
             UPDATE orders SET v = 'changed' WHERE id = {n} * 640 AND region = '{region}';
             INSERT INTO totals VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET n = totals.n + 1"
        )
    };
    // A join ends only once its streams catch up. The load falls, so that a slow machine gets there.
    let begun = Instant::now();
    let falling = |region: &str, n: u64| {
        std::thread::sleep(begun.elapsed() / 250);
        write(region, n)
    };
    let counts = under_load(&[&regions["us"], &regions["eu"]], falling, || regions.join_last())?;
    regions["ap"].run(&write("ap", 0))?;
    regions.wait_for("SELECT n FROM totals", &(counts.iter().sum::<u64>() + 1).to_string())?;
    regions.check("orders totals")?;
    regions.wait_for("SELECT count(*) FROM quorate.conflict", "0")?;

    scenario.step("eu is lost");
    let (us, eu, ap) = (&regions["us"], &regions["eu"], &regions["ap"]);
    let first = "SELECT v FROM orders WHERE region = 'eu' ORDER BY id LIMIT 1";
    let set = |v: &str| {
        format!(
            "UPDATE orders SET v = '{v}' WHERE id = (SELECT min(id) FROM orders WHERE region = 'eu')"
        )
    };
    regions.cut("us", "eu");
    eu.run(&set("only ap has this"))?;
    ap.wait_for(first, "only ap has this")?;
    regions.cut_off("eu");
    let unsent = eu.value("INSERT INTO orders (region, v) VALUES ('eu', 'unsent') RETURNING id")?;
    us.run(&write("us", 0))?;
    us.rejects(&set("early"), "region eu owns it")?;
    let removal = ap.command(&["remove", "eu", "--heir", "us", "--yes"])?;
    ensure!(removal["heir"] == "us" && removal["complete_until"].is_u64(), "{removal}");
    us.wait_status("\"is_done\":true")?;
    ensure!(us.value(first)? == "only ap has this");
    us.run(&set("taken over"))?;
    ap.wait_for(first, "taken over")?;
    ap.rejects(&set("second owner"), "region us owns it")?;

    scenario.step("eu returns");
    regions.heal();
    eu.wait_status("\"stage\":\"removed\"")?;
    eu.rejects(&set("late"), "have removed region eu")?;
    let listed = format!(
        "SELECT local_row ->> 'v' FROM quorate.conflict WHERE kind = 'unsent' AND key ->> 0 = '{unsent}'"
    );
    eu.wait_for(&listed, "unsent")?;
    eu.run("DROP SCHEMA quorate CASCADE; TRUNCATE orders, totals")?;
    us.wait_for("SELECT string_agg(slot_name, ' ') FROM pg_replication_slots", "region_ap")?;

    scenario.step("eu joins again, as a new region that owns nothing");
    let mut again = regions.all.remove(1);
    again.name = "eu2".to_owned();
    let has_no_peers = || {
        again
            .cluster
            .command("n1", &["config", "show"])
            .ok()
            .filter(|c| !c.to_string().contains("peers"))
    };
    again.cluster.wait_until(limits::RECOVER, "eu has forgotten its peers", has_no_peers)?;
    regions.add(again)?;
    regions["eu2"].rejects(&set("former owner"), "region us owns it")?;
    regions["eu2"].run(&write("eu2", 0))?;
    regions.check("orders totals")
}
