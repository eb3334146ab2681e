//! Changes that fail in one region, or would, and definitions that differ.

use anyhow::{Context, Result, ensure};
use quorate_e2e::regions::{Region, Regions};
use quorate_e2e::{Cluster, Scenario};

use super::{pair, trio, wait_finding};

const SCHEMA: &str = "
    CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1), (2, NULL), (3, 3);
    CREATE TABLE free (id int PRIMARY KEY, n int); CREATE TABLE log (line text);
    CREATE TABLE later (id int PRIMARY KEY, n int)";

const BY_HAND: &str = "
    BEGIN; SET LOCAL quorate.local = on; DROP VIEW reports.v; ALTER TABLE t ALTER n TYPE bigint;
    CREATE VIEW reports.v AS SELECT n FROM t; SELECT quorate.skip_change(number) FROM quorate.next_change; COMMIT";

const ROWS: &str = "SELECT string_agg(id || '=' || n, ' ' ORDER BY id) FROM ";

/// Ends the sessions that apply the streams, as a restart would.
fn restart_streams(region: &Region) -> Result<()> {
    region.run(
        "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity
         WHERE application_name LIKE 'quorate region: quorate\\_%'",
    )
}

#[test]
#[ignore = "long, 2 min"]
fn a_change_that_fails_holds_up_only_its_own_tables() -> Result<()> {
    let scenario = Scenario::new(
        "a view of eu's own makes a new type fail there: other tables continue, and a change by hand ends it",
    );
    let regions = trio(SCHEMA, &[])?;
    let (us, eu, ap) = (&regions["us"], &regions["eu"], &regions["ap"]);
    eu.run("CREATE SCHEMA reports; CREATE VIEW reports.v AS SELECT n FROM t")?;
    eu.rejects(
        "SET LOCAL quorate.local = on; ALTER TABLE free ALTER n TYPE bigint",
        "cannot rewrite table public.free in one region",
    )?;
    let script = r#"psql -Xqc "UPDATE t SET n = 2 WHERE id = 2; INSERT INTO log VALUES ('before');
        ALTER TABLE t ALTER n TYPE bigint; UPDATE t SET n = 1e10 WHERE id = 1; INSERT INTO free VALUES (1, 1)""#;
    let mut migration = us.migration(&[], script)?.spawn()?;
    // The command waits for eu in vain, so the test ends it.
    let is_spared = us
        .wait_for("SELECT quorate.is_quiet() OR EXISTS (TABLE free)", "t")
        .and_then(|()| eu.wait_status("and the rows of public.t wait"))
        .and_then(|()| eu.wait_for("SELECT quorate.is_spared('free')", "t"));
    migration.kill()?;
    migration.wait()?;
    is_spared?;

    scenario.step("all regions write the other tables");
    eu.run("INSERT INTO free VALUES (2, 2); INSERT INTO log VALUES ('eu')")?;
    eu.rejects("DELETE FROM t", "a migration of region us has failed in this region")?;
    ap.run("UPDATE t SET n = 30 WHERE id = 3; INSERT INTO free VALUES (3, 3); INSERT INTO log VALUES ('ap')")?;
    us.run("INSERT INTO later VALUES (1, 1); INSERT INTO log VALUES ('us')")?;
    regions.wait_for(&format!("{ROWS} free"), "1=1 2=2 3=3")?;
    regions.wait_for("SELECT count(*) FROM log", "4")?;

    scenario.step("a later change makes its table wait too, also after a restart");
    us.run("ALTER TABLE later RENAME n TO m; ALTER TABLE later ADD k int; INSERT INTO later VALUES (2, 2, 2)")?;
    eu.wait_status("and the rows of public.later and public.t wait")?;
    restart_streams(eu)?;
    us.run("UPDATE free SET n = 10 WHERE id = 1; INSERT INTO log VALUES ('again')")?;
    regions.wait_for(&format!("{ROWS} free"), "1=10 2=2 3=3")?;
    ensure!(eu.value(&format!("{ROWS} t"))? == "1=1 3=3", "rows of t have overtaken its change");
    ensure!(eu.value(&format!("{ROWS} later"))? == "1=1", "rows of later have overtaken");

    scenario.step("the change by hand");
    eu.run(BY_HAND)?;
    regions.wait_for(&format!("{ROWS} t"), "1=10000000000 2=2 3=30")?;
    regions.wait_for("SELECT sum(k) FROM later", "2")?;
    regions.wait_streams()?;
    regions.wait_for("SELECT count(*) FROM log", "5")?;
    regions.wait_for("SELECT count(*) FROM quorate.conflict", "0")?;
    eu.wait_for("SELECT quorate.is_holding() OR EXISTS (TABLE quorate.waiting)", "f")?;
    regions.check_whole()
}

#[test]
#[ignore = "long"]
fn a_row_that_fails_holds_up_only_its_own_table() -> Result<()> {
    let _scenario = Scenario::new("a row of a table without a key names a role that only us has");
    let regions = pair(&format!("{SCHEMA}; CREATE TABLE grantees (role regrole)"), &[])?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    us.run("CREATE ROLE lonely; INSERT INTO grantees VALUES ('lonely'); INSERT INTO log VALUES ('with it')")?;
    us.run("INSERT INTO grantees VALUES ('postgres'); INSERT INTO log VALUES ('after it')")?;
    eu.wait_for("SELECT count(*) FROM log", "2")?;
    eu.wait_status("and the rows of public.grantees wait: cannot write table public.grantees")?;
    ensure!(eu.value("SELECT count(*) FROM grantees")? == "0", "a row has overtaken its table's");
    eu.run("CREATE ROLE lonely")?;
    regions.check_whole()
}

#[test]
#[ignore = "long"]
fn definitions_that_differ_are_named() -> Result<()> {
    let scenario =
        Scenario::new("changes that pass no event trigger, and an index whose build fails");
    let regions = pair(SCHEMA, &[])?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    us.run("INSERT INTO free VALUES (1, 1), (2, 1)")?;
    ensure!(us.migrate("CREATE UNIQUE INDEX CONCURRENTLY one ON free (n)").is_err());
    us.wait_for("SELECT to_regclass('one') IS NULL", "t")?;
    // Two at once, of which one was refused, so that no other change of the table succeeds.
    us.run("CREATE TABLE keyless (a int, b int)")?;
    us.run("INSERT INTO keyless VALUES (1, 1), (2, 1)")?;
    let build =
        |column| format!("psql -c 'CREATE UNIQUE INDEX CONCURRENTLY ON keyless ({column})'");
    let both = format!("{} || {}", build("b"), build("a"));
    ensure!(!us.migration(&[], &both)?.output()?.status.success(), "an index was built");
    us.wait_for("SELECT count(*) FROM pg_index WHERE indrelid = 'keyless'::regclass", "0")?;

    scenario.step("a migration reports the differences that it has caused, and only those");
    let error = us.migrate("SET LOCAL quorate.local = on; CREATE INDEX here ON t (n)").err();
    let error = error.map(|error| error.to_string()).unwrap_or_default();
    ensure!(error.contains("eu lacks index here of public.t"), "{error:?}");
    wait_finding(us, "definitions differ: eu lacks index here of public.t")?;
    us.migrate("ALTER TABLE later ALTER n SET NOT NULL")?;

    scenario.step("the regular comparison");
    eu.run("SET LOCAL quorate.local = on; ALTER TABLE t ALTER n SET DEFAULT 7")?;
    let found = eu.command(&["compare"])?["differences"]["us"].to_string();
    ensure!(found.contains("column n of public.t differs in its default"), "{found}");
    ensure!(found.contains("only us has index here"), "{found}");
    eu.run("SET LOCAL quorate.local = on; ALTER TABLE t ALTER n DROP DEFAULT; CREATE INDEX here ON t (n)")?;
    regions.check_whole()
}

#[test]
#[ignore = "long"]
fn rules_roles_and_publications_of_users_leave_the_regions_equal() -> Result<()> {
    let scenario = Scenario::new("a user's publication includes Quorate's tables");
    let regions = pair(&format!("{SCHEMA}; CREATE PUBLICATION everything FOR ALL TABLES"), &[])?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    us.run("ALTER TABLE t ADD note text; CREATE TABLE keyless (a int)")?;
    us.run("INSERT INTO keyless VALUES (1); UPDATE t SET note = 'new'")?;
    eu.wait_for("SELECT count(*) FROM t WHERE note = 'new'", "3")?;
    let unidentified = "
        SELECT count(*) FROM pg_class c WHERE relnamespace = 'quorate'::regnamespace AND relkind = 'r'
            AND relreplident <> 'f' AND pg_get_replica_identity_index(c.oid) IS NULL";
    regions.wait_for(unidentified, "0")?;

    scenario.step("rows without columns, alone and in bulk");
    us.run("CREATE TABLE bare ()")?;
    us.run("INSERT INTO bare DEFAULT VALUES")?;
    us.run("INSERT INTO bare SELECT FROM generate_series(1, 500)")?;
    eu.wait_for("SELECT count(*) FROM bare", "501")?;
    eu.command(&["compare"])?;

    scenario.step("a rule that would swallow the rows of other regions");
    us.run("CREATE RULE divert AS ON INSERT TO free DO INSTEAD NOTHING")?;
    for mode in ["ALWAYS", "REPLICA"] {
        us.rejects(&format!("ALTER TABLE free ENABLE {mode} RULE divert"), "an INSTEAD rule")?;
    }

    scenario.step("a function that the other region could not create");
    let function = "CREATE FUNCTION f() RETURNS int LANGUAGE sql";
    us.rejects(&format!("{function} SET role = postgres RETURN 1"), "sets the role")?;
    us.run(&format!("{function} SET work_mem = '1MB' RETURN 1"))?;
    us.rejects("ALTER FUNCTION f SET role = postgres", "sets the role")?;
    regions.check_whole()
}

#[test]
#[ignore = "long, repack"]
fn pg_repack_is_rejected_before_it_changes_a_table() -> Result<()> {
    let _scenario = Scenario::new("pg_repack creates its trigger");
    let regions = Regions::whole(SCHEMA, &[], vec![("us", Cluster::of(1))])?;
    let us = &regions["us"];
    us.run("CREATE EXTENSION pg_repack").context("this test needs `repack`: install pg_repack")?;
    let trigger =
        us.value("SELECT create_trigger FROM repack.tables WHERE relid = 't'::regclass")?;
    us.rejects(&trigger, "cannot run pg_repack on table public.t")
}
