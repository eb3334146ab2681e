//! Partitioned tables, generated columns, and tables without a primary key.

use anyhow::{Result, ensure};
use quorate_e2e::regions::Region;
use quorate_e2e::{Cluster, Scenario};

use super::{lose_slot, pair};
use crate::regions::under_load;

const SCHEMA: &str = "
    CREATE TABLE sale (id bigserial, day int, n int, twice int GENERATED ALWAYS AS (n * 2) STORED, PRIMARY KEY (id, day))
        PARTITION BY RANGE (day);
    CREATE TABLE sale_1 (n int, twice int GENERATED ALWAYS AS (n * 2) STORED, day int NOT NULL, id bigint NOT NULL);
    ALTER TABLE sale ATTACH PARTITION sale_1 FOR VALUES FROM (0) TO (10);
    CREATE TABLE sale_2 PARTITION OF sale FOR VALUES FROM (10) TO (20);
    CREATE TABLE person (id int PRIMARY KEY, mail text, folded text GENERATED ALWAYS AS (lower(mail)) STORED UNIQUE);
    CREATE TABLE pair (a int NOT NULL, b int NOT NULL, UNIQUE (a, b));
    CREATE TABLE log (line text);
    INSERT INTO sale (day, n) SELECT g % 20, g FROM generate_series(1, 100) g;
    INSERT INTO log VALUES ('old'), ('old'), (NULL); INSERT INTO pair VALUES (1, 1), (1, 2)";

#[test]
#[ignore = "long"]
fn such_tables_converge_after_conflicts_and_gaps() -> Result<()> {
    let scenario = Scenario::new(
        "conflicts in these tables, lost slots in both regions, and a join under load",
    );
    let mut regions = pair(SCHEMA, &[])?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    regions.cut_off("eu");
    us.run("UPDATE sale SET n = -1; DELETE FROM sale_1 WHERE day = 3; INSERT INTO person VALUES (1, 'Kim@x')")?;
    us.run("CREATE TABLE sale_3 PARTITION OF sale FOR VALUES FROM (20) TO (30); UPDATE sale SET day = 25 WHERE day = 5")?;
    eu.run("UPDATE sale SET n = -2 WHERE day < 4; INSERT INTO person VALUES (2, 'kim@X'); DELETE FROM pair WHERE b = 1")?;
    regions.heal();
    regions
        .wait_for("SELECT count(*) || ' ' || min(twice) FROM sale WHERE day IN (3, 25)", "10 -4")?;
    regions.wait_for("SELECT row ->> 'id' FROM quorate.parked", "2")?;
    us.run("DELETE FROM person")?;
    regions.wait_for("SELECT folded FROM person", "kim@x")?;

    scenario.step("both regions insert equal rows, and lose their slots");
    regions.cut_off("eu");
    for (region, other) in [(us, "eu"), (eu, "us")] {
        region.run("INSERT INTO log VALUES ('same'), ('same')")?;
        lose_slot(region, other)?;
        region.run("INSERT INTO log VALUES ('same')")?;
    }
    regions.heal();
    regions.wait_for("SELECT count(*) FROM log", "9")?;

    scenario.step("a third region joins while the others write");
    regions.connect(Region::empty("ap", Cluster::of(1))?)?;
    let write = |_: &str, n: u64| {
        format!(
            "INSERT INTO log VALUES ('load'); UPDATE sale SET n = {n} WHERE id = {0}; DELETE FROM sale WHERE id = {0} + 50",
            n % 50
        )
    };
    let counts = under_load(&[&regions["us"], &regions["eu"]], write, || regions.join_last())?;
    regions.wait_for("SELECT count(*) FROM log", &(9 + counts.iter().sum::<u64>()).to_string())?;
    regions.check_whole()?;

    scenario.step("a comparison finds a missing row");
    let us = &regions["us"];
    regions["ap"].run("BEGIN; SET LOCAL SESSION AUTHORIZATION quorate_apply; DELETE FROM log WHERE line IS NULL; COMMIT")?;
    let report = regions["ap"].command(&["compare"])?;
    ensure!(
        report["peers"].as_object().into_iter().flatten().any(|(_, peer)| peer["repaired"] == 1),
        "{report}"
    );

    scenario.step("a migration gives the table a key, and moves partitions");
    us.migrate(
        "DELETE FROM log WHERE line = 'load'; ALTER TABLE log ADD id serial PRIMARY KEY; TRUNCATE sale_3;
         ALTER TABLE sale DETACH PARTITION sale_2; ALTER TABLE sale DETACH PARTITION sale_1;
         ALTER TABLE sale ATTACH PARTITION sale_1 FOR VALUES FROM (0) TO (10)",
    )?;
    regions["eu"].run("UPDATE log SET line = 'new'; INSERT INTO log VALUES ('new'); UPDATE sale_2 SET n = 0; DELETE FROM sale_1")?;
    regions.wait_for(
        "SELECT count(*) || ' ' || (SELECT count(*) FROM sale) FROM log WHERE line = 'new'",
        "10 0",
    )?;
    regions.check_whole()
}
