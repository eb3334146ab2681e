//! Bad input is refused with its reason, and changes nothing.

use anyhow::{Context, Result, ensure};
use quorate_e2e::regions::{Region, Regions};
use quorate_e2e::{Cluster, Scenario};

const SCHEMA: &str = "
    CREATE TABLE t (id int PRIMARY KEY, v text, region text NOT NULL DEFAULT 'us', n int NOT NULL DEFAULT 0 CHECK (n >= 0));
    CREATE TABLE keyless (x int);
    CREATE TABLE small (id smallserial PRIMARY KEY)";
const RULE: &str = r#""public.t" = { writes = "anywhere", conflict = "latest" }"#;

/// Tables with rules that do not fit, and the reasons.
const UNFIT: [(&str, &str, &str); 10] = [
    ("keyless", "writes = 'anywhere', conflict = 'latest'", "needs a primary key"),
    ("absent", "writes = 'anywhere', conflict = 'latest'", "does not exist"),
    (
        "small",
        "writes = 'anywhere', conflict = 'latest'",
        "make the column and the sequence bigint",
    ),
    (
        "t",
        "writes = 'anywhere', conflict = 'merge', merge = { v = 'counter' }",
        "a counter must be an integer",
    ),
    (
        "t",
        "writes = 'anywhere', conflict = 'merge', merge = { n = 'counter' }",
        "its CHECK constraint",
    ),
    ("t", "writes = 'anywhere', conflict = 'merge', merge = { w = 'max' }", "no such column"),
    (
        "t",
        "writes = 'anywhere', conflict = 'function', function = 'public.f', judge = 'us'",
        "needs the function",
    ),
    ("t", "writes = 'anywhere', conflict = 'ask'", "judge: is missing"),
    ("t", "writes = 'owner', owner = 'v'", "NOT NULL, for the owner"),
    ("t", "writes = 'owner', owner = 'region'", "two regions could insert one key"),
];

/// The document and the database objects, which a refusal must not change.
fn state(region: &Region) -> Result<String> {
    let document = region.cluster.command("n1", &["config", "show"])?;
    let objects = region.value(
        "SELECT concat_ws(' ', (SELECT count(*) FROM pg_class), (SELECT count(*) FROM pg_trigger),
             (SELECT count(*) FROM pg_roles), (SELECT count(*) FROM pg_replication_slots),
             (SELECT string_agg(seqincrement::text, ' ') FROM pg_sequence), pg_postmaster_start_time())",
    )?;
    Ok(format!("{document} {objects}"))
}

fn rejects(region: &Region, document: &str, words: &str) -> Result<()> {
    let error = region.apply(document).err().with_context(|| format!("accepted: {document}"))?;
    ensure!(format!("{error:#}").contains(words), "{error:#} lacks {words:?}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn bad_input_is_refused_and_changes_nothing() -> Result<()> {
    let scenario =
        Scenario::new("rules, documents, tokens and databases that do not fit are refused");
    let regions = Regions::start(SCHEMA, RULE, vec![("us", Cluster::of(1))])?;
    let us = &regions["us"];
    let token = us.token()?;
    let before = state(us)?;
    for (table, rule, why) in UNFIT {
        rejects(us, &regions.document("us", &format!("'public.{table}' = {{ {rule} }}")), why)?;
    }
    rejects(
        us,
        &format!("timing = 'async'\n{}", regions.document("us", RULE)),
        "regions cannot use",
    )?;

    scenario.step("joins");
    let eu = Region::start("eu", Cluster::of(1), SCHEMA)?;
    let address = us.gateways[0].to_string();
    let join = |name| ["join", &address, "--token", &token, "--name", name];
    let untouched = state(&eu)?;
    eu.refuses(&["create", "eu", "--database", "shpo"], "does not exist")?;
    eu.refuses(&["create", "eu", "--database", "postgres"], "use another database")?;
    eu.refuses(&join("EU"), "lower-case letters")?;
    eu.refuses(&join("us"), "belongs or belonged to another region")?;
    eu.refuses(
        &["join", &address, "--token", "qr1-", "--name", "eu"],
        "cannot read the join token",
    )?;
    eu.run("INSERT INTO t VALUES (1)")?;
    eu.refuses(&join("eu"), "has rows here")?;
    eu.run("DELETE FROM t; ALTER TABLE t ADD more int")?;
    eu.refuses(&join("eu"), "differs between the regions")?;
    eu.run("ALTER TABLE t DROP more")?;
    eu.refuses(&["status"], "is not a region")?;
    ensure!(state(&eu)? == untouched && state(us)? == before, "a refusal has changed something");
    let other = "'public.t' = { writes = 'anywhere', conflict = 'ask', judge = 'us' }";
    eu.apply(&regions.document("eu", other))?;
    eu.refuses(&join("eu"), "a different table rule for public.t")?;
    eu.apply("timing = 'async'")?;
    eu.refuses(&join("eu"), "regions cannot use")?;
    eu.apply("")?;
    eu.command(&join("eu"))?;
    eu.refuses(&join("eu"), "used")?;
    eu.refuses(
        &["join", &address, "--token", &us.token()?, "--name", "eu"],
        "belongs or belonged",
    )?;
    us.refuses(&["remove", "ap", "--yes"], "cannot remove ap")?;
    us.cluster.wait_until(quorate_e2e::limits::RECOVER, "the region must stay", || {
        us.cluster
            .command("n1", &["config", "show"])
            .ok()?
            .to_string()
            .contains("region_eu")
            .then_some(())
    })?;
    rejects(us, "", "exchanges changes with eu")?;

    scenario.step("regions with different rules stop applying");
    eu.apply(&regions.document("eu", other))?;
    us.wait_status("eu has a different table rule or primary key for public.t")?;
    eu.run("INSERT INTO t VALUES (1)")?;
    eu.wait_status("us has a different table rule or primary key for public.t")?;
    ensure!(us.value("SELECT count(*) FROM t")? == "0");
    us.apply(&regions.document("us", other))?;
    us.wait_for("SELECT count(*) FROM t", "1")?;
    us.cluster.check_logs().and(eu.cluster.check_logs())
}
