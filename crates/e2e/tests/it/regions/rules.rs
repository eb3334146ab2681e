//! Each rule with two real regions: both write during one partition.

use anyhow::{Result, ensure};
use quorate_e2e::Scenario;
use quorate_e2e::regions::Regions;

use super::pair;

const SCHEMA: &str = "
    CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, region text NOT NULL, paid text);
    CREATE TABLE loose_orders (id int PRIMARY KEY, paid text);
    CREATE TABLE prices (id int PRIMARY KEY, v text);
    CREATE TABLE stock (id int PRIMARY KEY, name text, n int NOT NULL, tags int[] NOT NULL, high numeric, low date);
    CREATE FUNCTION name_it() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN UPDATE stock SET name = name; RETURN NULL; END';
    CREATE TRIGGER after_insert AFTER INSERT ON stock FOR EACH ROW WHEN (NEW.id = 1) EXECUTE FUNCTION name_it();
    CREATE TABLE plans (id int PRIMARY KEY, v text);
    CREATE FUNCTION both_plans(a plans, b plans) RETURNS plans LANGUAGE sql
        RETURN ROW(a.id, CASE a.id WHEN 2 THEN (1 / (a.id - 2))::text ELSE a.v || '+' || b.v END)::plans;
    CREATE TABLE cases (id int PRIMARY KEY, v text);
    CREATE TABLE users (id int PRIMARY KEY, mail text, v text);
    CREATE UNIQUE INDEX ON users (lower(mail)) WHERE v <> 'gone';
    CREATE TABLE notes (id int PRIMARY KEY, about int REFERENCES prices, v text)";

const RULES: &str = r#"
    "public.orders" = { writes = "owner", owner = "region" }
    "public.loose_orders" = { writes = "anywhere", conflict = "latest" }
    "public.prices" = { writes = "anywhere", conflict = "region", order = ["us", "eu"] }
    "public.stock" = { writes = "anywhere", conflict = "merge", merge = { n = "counter", tags = "set", high = "max", low = "min" } }
    "public.plans" = { writes = "anywhere", conflict = "function", function = "public.both_plans", judge = "us" }
    "public.cases" = { writes = "anywhere", conflict = "ask", judge = "eu" }
    "public.users" = { writes = "anywhere", conflict = "latest" }
    "public.notes" = { writes = "anywhere", conflict = "latest" }"#;

const TABLES: &str = "orders loose_orders prices stock plans cases users notes";

/// Waits until all regions have these rows.
fn rows(regions: &Regions, table: &str, expected: &str) -> Result<()> {
    regions
        .wait_for(&format!("SELECT string_agg(t::text, ' ' ORDER BY id) FROM {table} t"), expected)
}

/// Runs statements in `us`, then in `eu`, while neither receives the other's changes.
fn concurrently(regions: &Regions, us: &str, eu: &str) -> Result<()> {
    regions.wait_streams()?;
    regions.cut_off("eu");
    let written = regions["us"].run(us).and_then(|()| regions["eu"].run(eu));
    regions.heal();
    written
}

#[test]
#[ignore = "long"]
fn every_rule_ends_its_conflicts() -> Result<()> {
    let scenario = Scenario::new("two regions change the same rows at once, under each rule");
    let regions = pair(SCHEMA, RULES)?;
    type Case = fn(&Regions) -> Result<()>;
    let cases: [(&str, Case); 7] = [
        ("owner, and the duplicate charge", owner),
        ("order of regions", order),
        ("counters, sets and extremes", merges),
        ("function", function),
        ("ask a person", ask),
        ("colliding unique keys", unique),
        ("constraints of one region, and foreign keys", constraints),
    ];
    for (name, case) in cases {
        scenario.step(name);
        case(&regions)?;
    }
    regions.check(TABLES)
}

fn owner(regions: &Regions) -> Result<()> {
    let (us, eu) = (&regions["us"], &regions["eu"]);
    let id = us.value("INSERT INTO orders (region) VALUES ('us') RETURNING id")?;
    let other = eu.value("INSERT INTO orders (region) VALUES ('eu') RETURNING id")?;
    ensure!(id.parse::<u64>()? % 64 == 0 && other.parse::<u64>()? % 64 == 1, "{id} and {other}");
    us.run("INSERT INTO loose_orders VALUES (1)")?;
    regions.wait_streams()?;
    regions.cut_off("eu");
    let pay = |table: &str, id: &str, by: &str| {
        format!("UPDATE {table} SET paid = '{by}' WHERE id = {id} AND paid IS NULL RETURNING id")
    };
    ensure!(us.value(&pay("orders", &id, "us"))? == id);
    eu.rejects(
        &pay("orders", &id, "eu"),
        "QR020 cannot write this row of public.orders in region eu: region us owns it",
    )?;
    // Under `latest`, both regions take the payment, and one record of it is lost.
    ensure!(
        us.value(&pay("loose_orders", "1", "us"))? == eu.value(&pay("loose_orders", "1", "eu"))?
    );
    eu.rejects(&format!("DELETE FROM orders WHERE id = {id}"), "region us owns it")?;
    eu.rejects("INSERT INTO orders (region) VALUES ('us')", "region us owns it")?;
    eu.rejects(
        "INSERT INTO orders OVERRIDING SYSTEM VALUE VALUES (6400, 'eu')",
        "the sequence of another region",
    )?;
    us.rejects(&format!("UPDATE orders SET region = 'ue' WHERE id = {id}"), "no such region")?;
    us.rejects("TRUNCATE orders", "cannot truncate")?;

    let refund = format!("UPDATE orders SET paid = 'refunded' WHERE id = {id}");
    us.run(&format!("UPDATE orders SET region = 'eu' WHERE id = {id}"))?;
    us.rejects(&refund, "region eu owns it")?;
    eu.rejects(&refund, "region us owns it")?;
    regions.heal();
    rows(regions, "loose_orders", "(1,eu)")?;
    regions.wait_for(&format!("SELECT region || paid FROM orders WHERE id = {id}"), "euus")?;
    eu.run(&refund)?;
    regions.wait_for(&format!("SELECT paid FROM orders WHERE id = {id}"), "refunded")?;
    regions
        .wait_for("SELECT count(*) FROM quorate.conflict WHERE table_name = 'public.orders'", "0")
}

fn order(regions: &Regions) -> Result<()> {
    regions["us"].run("INSERT INTO prices VALUES (1, 'old'), (2, 'old'), (3, 'old')")?;
    concurrently(
        regions,
        "UPDATE prices SET v = 'us' WHERE id = 1; DELETE FROM prices WHERE id = 2",
        "UPDATE prices SET v = 'eu'",
    )?;
    rows(regions, "prices", "(1,us) (3,eu)")?;
    let replaced =
        "SELECT string_agg(local_row ->> 'v', ' ') FROM quorate.conflict WHERE kind = 'judged'";
    regions["us"].wait_for(replaced, "eu eu")
}

fn merges(regions: &Regions) -> Result<()> {
    let us = &regions["us"];
    us.run("INSERT INTO stock VALUES (1, 'a', 10, '{10,2}', 5, '2026-05-05'), (2, 'b', 7, '{}', NULL, NULL)")?;
    concurrently(
        regions,
        "UPDATE stock SET n = n - 3, tags = array_remove(tags, 2) || 7, high = 9.5 WHERE id = 1;
         INSERT INTO stock VALUES (3, 'c', 1, '{1}'); DELETE FROM stock WHERE id = 2",
        "UPDATE stock SET n = n + 1, tags = tags || 3, high = 1, low = '2026-01-01', name = 'eu';
         INSERT INTO stock VALUES (3, 'c', 1, '{2}')",
    )?;
    // The delete has ended the older part of row 2, which the later update keeps.
    let merged =
        "(1,eu,8,\"{3,7,10}\",9.5,2026-01-01) (2,eu,1,{3},1,2026-01-01) (3,c,2,\"{1,2}\",,)";
    rows(regions, "stock", merged)?;
    us.run("DELETE FROM stock WHERE id > 1; INSERT INTO stock VALUES (3, 'c', 5, '{}')")?;
    us.run("UPDATE stock SET tags = tags || 2, high = 0 WHERE id = 1")?;
    rows(regions, "stock", "(1,eu,8,\"{2,3,7,10}\",9.5,2026-01-01) (3,c,5,{},,)")
}

fn function(regions: &Regions) -> Result<()> {
    regions["eu"].run("INSERT INTO plans VALUES (1, 'old'), (2, 'old')")?;
    concurrently(
        regions,
        "UPDATE plans SET v = 'x'; UPDATE plans SET v = 'us'",
        "UPDATE plans SET v = 'eu'",
    )?;
    rows(regions, "plans", "(1,eu+us) (2,eu)")?;
    let open = "SELECT key::text || because FROM quorate.conflict WHERE state = 'open'";
    let failed = "[\"2\"]an operator must decide, because the table rule has failed: division by zero \
         (22012)";
    regions["us"].wait_for(open, failed)
}

fn ask(regions: &Regions) -> Result<()> {
    let eu = &regions["eu"];
    concurrently(
        regions,
        "INSERT INTO cases VALUES (1, 'us'), (2, 'us')",
        "INSERT INTO cases VALUES (1, 'eu'), (2, 'eu')",
    )?;
    eu.wait_status("\"conflicts_open\":2")?;
    rows(regions, "cases", "(1,eu) (2,eu)")?;
    let open = eu.command(&["conflicts", "--open"])?;
    let [first, second] = [0, 1].map(|at| open[at]["id"].to_string());
    // The judge writes no table that its region is still copying.
    regions.cut_off("eu");
    eu.run(
        "SELECT quorate.need_copy(NULL, 'public.cases');
         UPDATE quorate.exchanged SET was_empty = true, is_copied = false WHERE name = 'public.cases'",
    )?;
    eu.refuses(&["resolve", &first, "--keep", "loser"], "rejects writes to public.cases")?;
    regions.heal();
    eu.wait_for("SELECT bool_and(is_copied) FROM quorate.exchanged", "t")?;
    eu.command(&["resolve", &first, "--keep", "loser"])?;
    eu.command(&["resolve", &second, "--keep", "current"])?;
    eu.refuses(&["resolve", &second, "--keep", "loser"], "is not open")?;
    rows(regions, "cases", "(1,us) (2,eu)")
}

fn unique(regions: &Regions) -> Result<()> {
    concurrently(
        regions,
        "INSERT INTO users VALUES (2, 'A@x', 'us'), (3, 'b@x', 'us'), (5, 'a@x', 'gone')",
        "INSERT INTO users VALUES (1, 'a@x', 'eu'), (4, 'b@x', 'eu')",
    )?;
    rows(regions, "users", "(1,a@x,eu) (3,b@x,us) (5,a@x,gone)")?;
    regions.wait_for(
        "SELECT string_agg(\"row\" ->> 'id' || region, ' ' ORDER BY region) FROM quorate.parked",
        "4eu 2us",
    )?;
    regions["us"].run(
        "UPDATE users SET mail = 'c@x' WHERE id = 1; INSERT INTO users VALUES (4, 'd@x', 'us')",
    )?;
    rows(regions, "users", "(1,c@x,eu) (2,A@x,us) (3,b@x,us) (4,d@x,us) (5,a@x,gone)")?;
    regions.wait_for("SELECT count(*) FROM quorate.parked", "0")
}

fn constraints(regions: &Regions) -> Result<()> {
    let (us, eu) = (&regions["us"], &regions["eu"]);
    eu.run("ALTER TABLE notes ADD CONSTRAINT short CHECK (length(v) < 3)")?;
    concurrently(
        regions,
        "INSERT INTO notes VALUES (1, 3, 'long'), (2, 3, 'ok')",
        "DELETE FROM prices WHERE id = 3",
    )?;
    eu.wait_for("SELECT string_agg(v, ' ') FROM notes", "ok")?;
    eu.wait_for("SELECT because LIKE '%violates check constraint%' FROM quorate.parked", "t")?;
    eu.run("ALTER TABLE notes DROP CONSTRAINT short")?;
    rows(regions, "notes", "(1,3,long) (2,3,ok)")?;
    rows(regions, "prices", "(1,us)")?;
    let report = us.command(&["compare"])?;
    ensure!(report["orphans"]["notes_about_fkey of public.notes"] == 2, "{report}");
    Ok(())
}
