//! Tables of several owners: the applier runs no code of a role that lacks rights on one of them.

use anyhow::{Result, ensure};
use quorate_e2e::regions::{Region, Regions};
use quorate_e2e::wire::Session;
use quorate_e2e::workload::Login;
use quorate_e2e::{Cluster, Scenario};

use super::{latest_for, pair};

/// `who` logs the role that runs it, in a sequence because no rollback undoes that.
const SCHEMA: &str = "
    CREATE ROLE shop LOGIN PASSWORD 'shop'; CREATE ROLE staff; CREATE EXTENSION citext;
    GRANT CREATE ON SCHEMA public TO shop, staff;
    SET ROLE staff;
    CREATE TABLE wages (id int PRIMARY KEY, amount int);
    SET ROLE shop;
    CREATE SEQUENCE by_applier; CREATE SEQUENCE by_superuser;
    GRANT ALL ON by_applier, by_superuser TO PUBLIC;
    CREATE FUNCTION who(int) RETURNS boolean LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN
        IF current_user = 'quorate_apply' THEN PERFORM nextval('public.by_applier');
        ELSIF current_user <> 'shop' THEN PERFORM nextval('public.by_superuser'); END IF;
        RETURN true;
    END $$;
    CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
    CREATE TYPE mood AS ENUM ('good'); CREATE TYPE size AS (n int);
    CREATE FUNCTION mood_of(text) RETURNS mood LANGUAGE sql RETURN 'good'::mood;
    CREATE DOMAIN positive AS int CHECK (VALUE > 0);
    CREATE DOMAIN watched AS int CHECK (who(VALUE));
    CREATE TABLE items (id bigserial PRIMARY KEY, n positive, m mood, s size[],
        name citext UNIQUE CHECK (name ~ '^[a-z]' AND length(name) < 9), made date CHECK (made <= now()));
    CREATE INDEX ON items (lower(name::text)) WHERE n > 1;
    CREATE TRIGGER fire BEFORE INSERT ON items FOR EACH ROW EXECUTE FUNCTION fire();
    RESET ROLE";

const WHO: &str = "function public.who(integer) of role shop";

/// Statements of `shop`, each with a part of its error.
const REJECTED: [(&str, &str); 15] = [
    ("ALTER TABLE items ADD CHECK (who(n))", WHO),
    ("DO 'BEGIN SET LOCAL quorate.adapting = on; END'; ALTER TABLE items ADD CHECK (who(n))", WHO),
    (
        "ALTER TABLE items ADD CHECK (table_to_xml('wages', true, true, '') IS NULL) NOT VALID",
        "table_to_xml(regclass,boolean,boolean,text), which is not IMMUTABLE",
    ),
    ("ALTER TABLE items ADD CHECK (set_config('jit', 'on', false) > '')", "set_config"),
    ("ALTER TABLE items ADD CHECK (n::watched > 0)", WHO),
    ("ALTER DOMAIN positive ADD CHECK (who(VALUE))", WHO),
    ("ALTER TYPE size ADD ATTRIBUTE w watched", WHO),
    ("ALTER TYPE mood RENAME TO former; CREATE DOMAIN mood AS former CHECK (who(1))", WHO),
    ("CREATE INDEX ON items (n) WHERE who(n)", WHO),
    ("CREATE INDEX CONCURRENTLY ON items (who(n))", "only on plain columns"),
    ("CREATE STATISTICS s ON (who(n)) FROM items", WHO),
    ("CREATE CAST (text AS mood) WITH FUNCTION mood_of", "function public.mood_of(text)"),
    ("ALTER TABLE items ENABLE REPLICA TRIGGER fire", "function public.fire()"),
    (
        "CREATE RULE r AS ON DELETE TO items DO NOTIFY c; ALTER TABLE items ENABLE ALWAYS RULE r",
        "rule r on table public.items of role shop",
    ),
    (
        "BEGIN ISOLATION LEVEL REPEATABLE READ; CREATE DOMAIN d AS int; ALTER TABLE items ADD d d",
        "snapshot may be outdated",
    ),
];

fn session_of(region: &Region, user: &str) -> Result<Session> {
    let login = Login { user: user.to_owned(), password: "shop".to_owned(), ..region.login() };
    Session::open(region.gateways[0], &login)
}

/// Runs statements as `shop`. Returns the error.
fn as_shop(region: &Region, sql: &str) -> Result<Option<String>> {
    Ok(session_of(region, "shop")?.simple(sql)?.error().map(|(_, text)| text))
}

fn accepts(region: &Region, sql: &str) -> Result<()> {
    let error = as_shop(region, sql)?;
    ensure!(error.is_none(), "{sql} returned {error:?}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_applier_runs_no_code_of_another_tables_owner() -> Result<()> {
    let scenario = Scenario::new(
        "two roles own one exchanged table each: built-in expressions work, a role's own functions \
         are rejected, and the streams wait if a role with such functions loses its rights",
    );
    let regions = pair(SCHEMA, &latest_for("items wages"))?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    accepts(us, "INSERT INTO items (n, m, name, made) VALUES (2, 'good', 'Tea', '2020-01-01')")?;
    eu.wait_for("SELECT count(*) FROM items", "1")?;
    accepts(eu, "CREATE INDEX CONCURRENTLY ON items (made)")?;
    for (sql, words) in REJECTED {
        let error = as_shop(eu, sql)?;
        ensure!(error.as_ref().is_some_and(|e| e.contains(words)), "{sql} returned {error:?}");
    }

    scenario.step("a function disappears with the type of its argument");
    us.run(
        "CREATE TYPE grade AS ENUM ('a');
         CREATE FUNCTION is_paid(grade) RETURNS boolean LANGUAGE sql IMMUTABLE RETURN true;
         ALTER TABLE wages ADD CHECK (is_paid('a'))",
    )?;
    us.run("DROP TYPE grade CASCADE; CREATE TABLE later ()")?;

    scenario.step("defaults, policies and foreign keys run nothing");
    accepts(
        eu,
        "ALTER TABLE items ALTER n SET DEFAULT who(1)::int, ENABLE ROW LEVEL SECURITY;
         CREATE POLICY p ON items USING (who(n));
         CREATE TABLE own (item bigint REFERENCES items); CREATE INDEX ON own (item) WHERE who(1)",
    )?;
    accepts(us, "INSERT INTO items (name) VALUES ('rice')")?;
    regions.check("items")?;
    ensure!(eu.value("SELECT is_called FROM by_applier")? == "f", "the applier has run who");
    accepts(eu, "DROP TABLE own")?;

    scenario.step("a role that may read and write all tables");
    let calls = || eu.value("SELECT last_value * is_called::int FROM by_applier");
    for (n, (grant, revoke)) in [
        ("GRANT ALL ON wages TO shop", "REVOKE DELETE ON wages FROM shop"),
        ("GRANT staff TO shop", "REVOKE staff FROM shop"),
    ]
    .into_iter()
    .enumerate()
    {
        eu.run(grant)?;
        accepts(eu, "ALTER TABLE items ADD CONSTRAINT logged CHECK (who(n))")?;
        let before = calls()?;
        accepts(us, "UPDATE items SET n = 3")?;
        regions.wait_streams()?;
        let trusted = calls()?;
        ensure!(trusted != before, "the applier has skipped the constraint");

        scenario.step(revoke);
        eu.run(revoke)?;
        eu.wait_status(&format!("table public.items uses {WHO} in constraint logged"))?;
        eu.wait_for("SELECT count(*) FROM pg_stat_activity WHERE usename = 'quorate_apply'", "0")?;
        let value = (n + 4).to_string();
        accepts(us, &format!("UPDATE items SET n = {value}"))?;
        // The other region goes on receiving, which takes longer than applying one change would.
        eu.run(&format!("INSERT INTO wages VALUES ({n})"))?;
        us.wait_for(&format!("SELECT count(*) FROM wages WHERE id = {n}"), "1")?;
        ensure!(calls()? == trusted, "the applier has run who");
        accepts(eu, "ALTER TABLE items DROP CONSTRAINT logged")?;
        eu.wait_for("SELECT min(n) FROM items", &value)?;
    }
    regions.check("items wages")?;

    scenario.step("a table without a rule may use any code");
    eu.apply(&regions.document("eu", &latest_for("wages")))?;
    eu.wait_for("SELECT count(*) FROM quorate.exchanged", "1")?;
    accepts(eu, "ALTER TABLE items ADD CHECK (who(n))")
}

#[test]
#[ignore = "long"]
fn a_rule_runs_no_code_as_a_superuser_and_lists_all_obstacles() -> Result<()> {
    let scenario = Scenario::new(
        "the only owner has an index whose function the planner runs: Quorate never runs it as a \
         superuser, and rejects the rule for a second owner's table",
    );
    let code = "SET ROLE shop; CREATE INDEX planned ON items (n) WHERE who(1);
                ALTER TABLE items ENABLE ALWAYS TRIGGER fire";
    let (schema, rules) = (format!("{SCHEMA}; {code}"), latest_for("items"));
    let regions = Regions::start(&schema, &rules, vec![("us", Cluster::of(1))])?;
    let us = &regions["us"];
    us.wait_for("SELECT count(*) FROM quorate.exchanged", "1")?;
    accepts(us, "ALTER SEQUENCE items_id_seq INCREMENT 1")?;
    ensure!(
        us.value("SELECT seqincrement FROM pg_sequence WHERE seqrelid = 'items_id_seq'::regclass")?
            == "64"
    );
    ensure!(us.value("SELECT is_called FROM by_superuser")? == "f", "a superuser has run who");

    scenario.step("a login that has the owner's rights only after SET ROLE");
    us.run("CREATE ROLE deploy LOGIN NOINHERIT PASSWORD 'shop' IN ROLE shop")?;
    let mut deploy = session_of(us, "deploy")?;
    deploy.simple("SET ROLE shop")?.ok()?;
    deploy.simple("CREATE INDEX CONCURRENTLY ON items (abs(n))")?.ok()?;

    scenario.step("a second owner");
    let both = regions.document("us", &latest_for("items wages"));
    let error = us.apply(&both).err().map(|error| format!("{error:#}")).unwrap_or_default();
    for words in [WHO, "index public.planned", "trigger fire", "grant the role SELECT"] {
        ensure!(error.contains(words), "{error:?} lacks {words:?}");
    }
    us.run("ALTER FUNCTION who OWNER TO CURRENT_USER; ALTER TABLE items ENABLE TRIGGER fire")?;
    us.apply(&both)?;
    us.wait_for("SELECT count(*) FROM quorate.exchanged", "2")?;
    us.rejects("ALTER FUNCTION who OWNER TO shop", WHO)
}
