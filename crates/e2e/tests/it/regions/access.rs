//! The rights of the applier and of the database's owner.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use quorate_e2e::regions::{Region, Regions};
use quorate_e2e::{Cluster, Scenario, postgres};

use super::{latest_for, newest, pair};

const SCHEMA: &str = "
    CREATE ROLE app LOGIN PASSWORD 'app'; ALTER DATABASE shop OWNER TO app; SET ROLE app;
    CREATE SCHEMA one; CREATE TYPE one.mood AS ENUM ('good');
    CREATE SCHEMA two; CREATE DOMAIN two.word AS text;
    CREATE FUNCTION trimmed(text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT btrim($1)';
    CREATE FUNCTION filled(text) RETURNS boolean LANGUAGE plpgsql IMMUTABLE
        AS 'BEGIN RETURN length(trimmed($1)) > 0; END';
    CREATE TABLE t (id int PRIMARY KEY, m one.mood, v text CHECK (filled(v)));
    CREATE TABLE own (t int REFERENCES t); RESET ROLE";

#[test]
#[ignore = "long"]
fn ordinary_schemas_are_exchanged_checked_and_dumped() -> Result<()> {
    let scenario = Scenario::new(
        "an ordinary role owns the database, with types in other schemas and a function that needs \
         its search path: rows arrive, foreign keys are checked, and the role's dump has no password",
    );
    let regions = pair(SCHEMA, &latest_for("t"))?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    us.run("INSERT INTO t VALUES (1, 'good', 'a')")?;
    regions.wait_for("SELECT count(*) FROM t", "1")?;
    regions.all.iter().try_for_each(|region| region.run("ALTER TABLE t ADD w two.word"))?;
    us.run("INSERT INTO t VALUES (2, 'good', 'b', 'c')")?;
    regions.wait_for("SELECT count(*) FROM t", "2")?;

    scenario.step("a stopped stream names the table");
    eu.run("REVOKE INSERT ON t FROM quorate_apply; REVOKE SELECT ON t FROM quorate_apply")?;
    us.run("UPDATE t SET v = 'new'")?;
    eu.wait_status("cannot write table public.t")?;
    eu.run("GRANT SELECT, INSERT ON t TO quorate_apply")?;

    scenario.step("a foreign key from a table that is not exchanged");
    eu.run("INSERT INTO own VALUES (1)")?;
    us.run("DELETE FROM t WHERE id = 1")?;
    regions.wait_for("SELECT count(*) FROM t", "1")?;
    let report = eu.command(&["compare"])?;
    ensure!(report["orphans"]["own_t_fkey of public.own"] == 1, "{report}");

    scenario.step("the owner's dump");
    let may_read = "SELECT has_table_privilege('app', 'quorate.conflict', 'SELECT')";
    us.wait_for(may_read, "t")?;
    let login = format!("{} user=app password=app", us.conninfo()?);
    let dump = Command::new(postgres::bin_dir()?.join("pg_dump")).arg(login).output()?;
    ensure!(dump.status.success(), "{}", String::from_utf8_lossy(&dump.stderr));
    ensure!(String::from_utf8_lossy(&dump.stdout).contains("\tsealed:"), "the password is plain");
    let file = us.cluster.dir().join("dump.sql");
    std::fs::write(&file, dump.stdout)?;
    us.run("CREATE DATABASE restored")?;
    let mut psql = Command::new(postgres::bin_dir()?.join("psql"));
    psql.arg(format!("{} dbname=restored", us.conninfo()?)).args([
        "-X",
        "-v",
        "ON_ERROR_STOP=1",
        "-f",
    ]);
    let restored = psql.arg(file).output()?;
    ensure!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));
    us.run("ALTER FUNCTION filled OWNER TO postgres; ALTER TABLE t OWNER TO postgres")?;
    us.wait_for(may_read, "f")?;
    regions.check("t")
}

#[test]
#[ignore = "long"]
fn other_encodings_are_rejected() -> Result<()> {
    let _scenario =
        Scenario::new("a join with another encoding fails, as does a rule in SQL_ASCII");
    let schema = "CREATE TABLE t (id int PRIMARY KEY)";
    let regions = Regions::start(schema, &latest_for("t"), vec![("us", Cluster::of(1))])?;
    let us = &regions["us"];
    let cluster = Cluster::of(1).start()?;
    let gateways = vec![cluster.nodes()[0].gateway()];
    quorate_e2e::wire::Session::open(gateways[0], cluster.login())?
        .simple("CREATE DATABASE shop TEMPLATE template0 ENCODING 'SQL_ASCII' LOCALE 'C'")?
        .ok()?;
    let eu = Region { name: "eu".to_owned(), cluster, gateways };
    eu.run(schema)?;
    let join = ["join", &us.gateways[0].to_string(), "--token", &us.token()?, "--name", "eu"];
    eu.refuses(&join, "has the encoding SQL_ASCII here")?;
    let error = eu.apply(&regions.document("eu", &latest_for("t"))).err();
    ensure!(error.is_some_and(|error| format!("{error:#}").contains("the encoding SQL_ASCII")));
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_join_of_single_tables_compares_roles() -> Result<()> {
    let _scenario = Scenario::new("a role has other rights in the joining cluster");
    let both = "CREATE TABLE t (id int PRIMARY KEY); CREATE ROLE staff";
    let in_us = "CREATE ROLE only_us; CREATE ROLE app LOGIN IN ROLE staff, only_us";
    let in_eu = "CREATE ROLE only_eu IN ROLE staff; CREATE ROLE app BYPASSRLS IN ROLE pg_monitor";
    let mut regions = Regions::new(both, &latest_for("t"));
    regions.add(Region::start("us", Cluster::of(1), &format!("{both}; {in_us}"))?)?;
    regions.connect(Region::start("eu", newest(1)?, &format!("{both}; {in_eu}"))?)?;
    let refusal = format!("{:#}", regions.join_last().err().context("eu has joined")?);
    for remedy in ["ALTER ROLE app NOBYPASSRLS", "GRANT staff TO app", "REVOKE pg_monitor FROM app"]
    {
        ensure!(refusal.contains(remedy), "{refusal} lacks {remedy:?}");
        regions["eu"].run(remedy)?;
    }
    regions.join_last()
}
