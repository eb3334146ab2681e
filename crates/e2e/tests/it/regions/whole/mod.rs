//! Regions that exchange a whole schema, and follow its migrations.

use anyhow::{Context, Result, ensure};
use quorate_e2e::regions::{Region, Regions};
use quorate_e2e::{Cluster, Scenario, limits};

use super::newest;

mod commands;
mod derived;
mod distance;
mod failing;
mod faults;
mod join;
mod keys;
mod privileges;
mod random;
mod shapes;
mod shop;
mod statements;

/// Two regions of one node each. `eu` runs the newest PostgreSQL that the tests have.
fn pair(schema: &str, rules: &[&str]) -> Result<Regions> {
    Regions::whole(schema, rules, vec![("us", Cluster::of(1)), ("eu", newest(1)?)])
}

/// Those two, and `ap`.
fn trio(schema: &str, rules: &[&str]) -> Result<Regions> {
    Regions::whole(
        schema,
        rules,
        vec![("us", Cluster::of(1)), ("eu", newest(1)?), ("ap", Cluster::of(1))],
    )
}

/// Loses the slot from which a region reads.
fn lose_slot(source: &Region, reader: &str) -> Result<()> {
    source.run(&format!(
        "SELECT pg_terminate_backend(active_pid, 5000), pg_drop_replication_slot(slot_name)
         FROM pg_replication_slots WHERE slot_name = 'region_{reader}'"
    ))
}

/// Waits until `quorate status` has these words.
fn wait_finding(region: &Region, words: &str) -> Result<()> {
    let status = || {
        region
            .cluster
            .command("n1", &["status"])
            .map_or_else(|e| format!("{e:#}"), |it| it.to_string())
    };
    let is_so = || status().contains(words).then_some(());
    region
        .cluster
        .wait_until(limits::RECOVER, &format!("a finding has {words:?}"), is_so)
        .with_context(status)
}

#[test]
fn a_migration_in_one_region_reaches_a_cluster_that_joined_empty() -> Result<()> {
    let scenario = Scenario::new(
        "a cluster without the database joins; one region runs a migration that adds a table, a column \
         and rows, and then one that changes a type",
    );
    let regions = pair(
        "CREATE ROLE shop LOGIN PASSWORD 'secret'; ALTER DATABASE shop OWNER TO shop; SET ROLE shop;
         CREATE TABLE model (id serial PRIMARY KEY, name text UNIQUE);
         INSERT INTO model (name) SELECT E'a\\t\\\\' || n FROM generate_series(1, 3000) n",
        &[],
    )?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    let password = "SELECT rolpassword FROM pg_authid WHERE rolname = 'shop'";
    ensure!(eu.value(password)? == us.value(password)?, "the role has another password");
    ensure!(eu.value("SELECT bool_and(is_copied) FROM quorate.exchanged")? == "t");

    scenario.step("an additive migration");
    us.run(
        "SET LOCAL ROLE shop; ALTER TABLE model ADD draft boolean NOT NULL DEFAULT false;
         CREATE TABLE perm (id serial PRIMARY KEY, model int REFERENCES model);
         WITH m AS (INSERT INTO model (name) VALUES ('tag') RETURNING id) INSERT INTO perm (model) TABLE m;
         INSERT INTO perm SELECT n FROM generate_series(65, 1000) n WHERE n % 64 <> 0",
    )?;
    regions.wait_streams()?;
    eu.run("INSERT INTO perm (model) SELECT id FROM model WHERE name = 'tag'")?;
    eu.rejects("CREATE TABLE own (id int PRIMARY KEY)", "make the change in region us")?;
    eu.run(
        "BEGIN; CREATE TEMP TABLE own (id int); CREATE INDEX ON own (id); DROP TABLE own; COMMIT",
    )?;

    scenario.step("a migration that needs quiet");
    let widen = "ALTER TABLE perm ALTER id TYPE bigint, ALTER model TYPE bigint; ALTER TABLE model ALTER id TYPE bigint";
    us.rejects(widen, "run this under `quorate region migrate`")?;
    us.migrate(widen)?;
    eu.run("INSERT INTO model VALUES (1 << 30::int, 'wide'); UPDATE model SET id = id * 8 WHERE name = 'wide'")?;
    us.wait_for("SELECT max(id) FROM model", "8589934592")?;
    regions.wait_for("SELECT count(*) FROM quorate.conflict", "0")?;
    regions.check_whole()
}
