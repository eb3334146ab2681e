//! Schema changes and new rules, while both regions write.

use anyhow::Result;
use quorate_e2e::Scenario;

use super::{pair, under_load};

const SCHEMA: &str = "
    CREATE TABLE t (id int PRIMARY KEY, a text, n int NOT NULL DEFAULT 0);
    CREATE TABLE late (id bigserial PRIMARY KEY, v text)";
const RULE: &str = r#""public.t" = { writes = "anywhere", conflict = "latest" }"#;

#[test]
#[ignore = "long"]
fn columns_are_added_and_renamed_under_load() -> Result<()> {
    let scenario = Scenario::new(
        "one region after the other adds, renames and drops columns while both write the same rows: \
         the regions end equal without a repair",
    );
    let mut regions = pair(SCHEMA, RULE)?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    // Statements without column names work in every version of the table.
    let write = |region: &str, n: u64| {
        format!("DELETE FROM t WHERE id = {0}; INSERT INTO t VALUES ({0}, '{region}{n}') ON CONFLICT DO NOTHING;
                 UPDATE t SET n = n + 1 WHERE id = {1}", n % 50, (n + 7) % 50)
    };
    under_load(&[us, eu], write, || {
        scenario.step("add a column");
        us.run("ALTER TABLE t ADD b text DEFAULT 'new'; UPDATE t SET b = 'us'")?;
        eu.wait_status("lacks the column \\\"b\\\" here")?;
        eu.run("ALTER TABLE t ADD b text DEFAULT 'new'")?;
        regions.wait_streams()?;
        scenario.step("rename a column");
        eu.run("ALTER TABLE t RENAME a TO c")?;
        us.wait_status("lacks the column \\\"c\\\" here")?;
        us.run("ALTER TABLE t RENAME a TO c")?;
        regions.wait_streams()
    })?;
    regions.check("t")?;
    under_load(&[us, eu], write, || {
        scenario.step("drop a column");
        us.run("ALTER TABLE t DROP b")?;
        regions.wait_streams()?;
        eu.run("ALTER TABLE t DROP b")
    })?;

    scenario.step("changes after which regions would differ");
    for (change, why) in [
        ("ALTER TABLE t DROP c; ALTER TABLE t ADD c int", "cannot reuse the name c"),
        ("ALTER TABLE t ALTER n TYPE bigint", "rewrites all rows"),
        ("ALTER TABLE t RENAME id TO key", "must not change"),
        ("ALTER TABLE t RENAME TO u", "must not change"),
        ("ALTER TABLE t DISABLE TRIGGER ALL", "must not change"),
        ("ALTER TABLE t DROP CONSTRAINT t_pkey", "needs a primary key"),
        ("DROP TRIGGER aa_quorate_row ON t", "a trigger of Quorate"),
        ("DROP TABLE t", "drops the table"),
    ] {
        us.rejects(change, why)?;
    }

    scenario.step("former names become free once both regions have given them up");
    regions.wait_for("SELECT quorate.former_names() IS NULL", "t")?;
    us.run("ALTER TABLE t ADD b int; UPDATE t SET b = 7")?;
    eu.wait_status("lacks the column \\\"b\\\" here")?;
    eu.run("ALTER TABLE t ADD b int")?;
    eu.wait_for("SELECT min(b) = 7 AND count(b) = count(*) FROM t", "t")?;

    scenario.step("a table with rows is added, and `latest` becomes a counter");
    us.run("INSERT INTO late (v) SELECT 'old' FROM generate_series(1, 500); DELETE FROM t; INSERT INTO t VALUES (1, '', 10)")?;
    regions.wait_streams()?;
    regions.rules = r#"
        "public.t" = { writes = "anywhere", conflict = "merge", merge = { n = "counter" } }
        "public.late" = { writes = "anywhere", conflict = "latest" }"#
        .to_owned();
    regions.configure()?;
    regions.wait_for("SELECT count(*) FROM quorate.exchanged WHERE is_copied", "2")?;
    regions.cut_off("eu");
    let both =
        "INSERT INTO late (v) SELECT 'new' FROM generate_series(1, 20); UPDATE t SET n = n + 1";
    regions.all.iter().try_for_each(|region| region.run(both))?;
    regions.heal();
    regions
        .wait_for("SELECT (SELECT count(*) FROM late) || ' ' || n FROM t WHERE id = 1", "540 12")?;
    regions.check("t late")
}
