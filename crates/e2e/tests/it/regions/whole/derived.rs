//! What each region derives by itself: the triggers and bounds of partitions, and materialized views.

use anyhow::Result;
use quorate_e2e::regions::Region;
use quorate_e2e::{Cluster, Scenario};

use super::pair;

const SCHEMA: &str = "
    CREATE ROLE shop; ALTER DATABASE shop OWNER TO shop; SET ROLE shop;
    CREATE TABLE visits (day date PRIMARY KEY) PARTITION BY RANGE (day);
    CREATE TABLE d (id int PRIMARY KEY, x int); INSERT INTO d VALUES (1, 1), (2, 1);
    CREATE MATERIALIZED VIEW xs AS SELECT x FROM d";

#[test]
#[ignore = "long, 1 min"]
fn partitions_and_views_are_equal_in_all_regions() -> Result<()> {
    let scenario =
        Scenario::new("a table's owner adds partitions, and migrations rely on materialized views");
    let mut regions = pair(SCHEMA, &[])?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    let partition = |from: &str| {
        format!(
            "SET LOCAL ROLE shop; CREATE TABLE later PARTITION OF visits FOR VALUES FROM ({from}) TO (MAXVALUE)"
        )
    };
    for moving in ["now()", "current_date + 1", "'today'"] {
        us.rejects(&partition(moving), "other bounds")?;
    }
    us.run(&format!(
        "{}; INSERT INTO visits VALUES ('2030-01-01')",
        partition("make_date(2026, 1, 1)")
    ))?;
    eu.wait_for("SELECT count(*) FROM later", "1")?;
    let function = us.value(
        "SELECT 'quorate.written_' || id FROM quorate.exchanged WHERE name = 'public.visits'",
    )?;
    us.rejects(
        &format!(
            "CREATE TEMP TABLE own (day date); CREATE TRIGGER own AFTER INSERT ON own FOR EACH ROW EXECUTE FUNCTION {function}();
             INSERT INTO own VALUES (now())"
        ),
        "belongs to another table",
    )?;

    scenario.step("the join has filled the view, and a migration's refresh travels");
    eu.wait_for("SELECT count(*) FROM xs", "2")?;
    us.migrate(
        "DELETE FROM d WHERE id = 2; REFRESH MATERIALIZED VIEW xs; CREATE UNIQUE INDEX ON xs (x)",
    )?;
    us.run(
        "CREATE MATERIALIZED VIEW m1 AS TABLE d WITH NO DATA; REFRESH MATERIALIZED VIEW m1;
         CREATE MATERIALIZED VIEW m2 AS TABLE m1",
    )?;
    regions.check_whole()?;
    eu.run("REFRESH MATERIALIZED VIEW CONCURRENTLY xs")?;

    scenario.step("rows that only another region has parked");
    eu.run("SET LOCAL quorate.local = on; ALTER TABLE d ADD CONSTRAINT small CHECK (x < 5)")?;
    us.run("INSERT INTO d VALUES (3, 9)")?;
    eu.wait_for("SELECT last_value FROM quorate.parked_count", "1")?;
    us.cluster.wait_until(quorate_e2e::limits::RECOVER, "a migration is refused", || {
        let said = us.migration(&["--wait", "1"], "true").ok()?.output().ok()?.stderr;
        String::from_utf8_lossy(&said).contains("eu has parked rows").then_some(())
    })?;
    eu.run("SET LOCAL quorate.local = on; ALTER TABLE d DROP CONSTRAINT small")?;

    scenario.step("a check that old rows violate");
    us.migrate("ALTER TABLE d ADD CONSTRAINT unproven CHECK (x > 5) NOT VALID")?;
    us.refuses(&["token"], "validate or drop constraint unproven")?;
    us.run("ALTER TABLE d DROP CONSTRAINT unproven")?;
    regions.add(Region::empty("ap", Cluster::of(1))?)?;
    regions.wait_for("SELECT count(*) > 0 FROM m2", "t")
}
