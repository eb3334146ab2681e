//! Statements that travel, and those that cannot.

use anyhow::{Result, ensure};
use quorate_e2e::Scenario;
use quorate_e2e::random::Random;

use super::pair;

const SCHEMA: &str = "
    CREATE TABLE t (id serial PRIMARY KEY, a text, n int); CREATE TABLE log (line text);
    INSERT INTO t (a, n) SELECT g, g FROM generate_series(1, 50) g;
    CREATE TABLE parts (id int PRIMARY KEY, t int REFERENCES t) PARTITION BY LIST (id);
    CREATE TABLE part PARTITION OF parts FOR VALUES IN (1); INSERT INTO parts VALUES (1, 1);
    CREATE TABLE pieces (id int PRIMARY KEY REFERENCES parts) PARTITION BY LIST (id);
    CREATE TABLE piece PARTITION OF pieces FOR VALUES IN (1); INSERT INTO pieces VALUES (1);
    CREATE SCHEMA own; CREATE FUNCTION own.two() RETURNS int RETURN 2; CREATE TABLE own.t (id int PRIMARY KEY)";

/// Each is one query.
const ADDITIVE: [&str; 11] = [
    "CREATE ROLE reader; CREATE TEMP TABLE scratch (i int); -- CREATE TABLE no (i int);
     CREATE TABLE \"odd; name\" (id int PRIMARY KEY, s text DEFAULT E'a\\';b'); DROP TABLE scratch;
     ALTER TABLE \"odd; name\" RENAME TO odd; GRANT SELECT ON odd TO reader; COMMENT ON TABLE odd IS $x$;$$$x$",
    "BEGIN; CREATE TABLE undone (id int PRIMARY KEY); ROLLBACK; CREATE TABLE done (id int PRIMARY KEY)",
    "DO $$ BEGIN CREATE TYPE mood AS ENUM ('low'); EXECUTE format('ALTER TABLE %I ADD m mood', 't');
         BEGIN CREATE TYPE mood AS ENUM ('x'); EXCEPTION WHEN duplicate_object THEN END; END $$",
    "ALTER TYPE mood ADD VALUE 'high'",
    "CREATE FUNCTION two() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; SELECT 2; END;
     CREATE VIEW v AS SELECT two(), id FROM t",
    "CREATE INDEX CONCURRENTLY by_a ON t (a)",
    "CREATE INDEX CONCURRENTLY by_n ON t (n)",
    "DROP INDEX CONCURRENTLY by_n",
    "CREATE TABLE snapshot AS SELECT id, random() AS r FROM t; SELECT now() AS at INTO moment",
    "SET LOCAL TimeZone = 'Asia/Tokyo'; ALTER TABLE t ADD since timestamptz DEFAULT '2020-01-01 00:00'",
    "ALTER TABLE t DISABLE TRIGGER ALL; UPDATE t SET m = 'high'; ALTER TABLE t ENABLE TRIGGER ALL",
];

const QUIET: [&str; 11] = [
    "ALTER TABLE t ADD token uuid DEFAULT gen_random_uuid() UNIQUE",
    "ALTER TABLE t ADD made timestamptz NOT NULL DEFAULT now()",
    "ALTER TABLE t ALTER n TYPE numeric USING n + random()",
    "ALTER TABLE t ALTER a SET NOT NULL",
    "ALTER TABLE t ADD CHECK (n > 0)",
    "ALTER TABLE done ADD FOREIGN KEY (id) REFERENCES t",
    "ALTER TYPE mood RENAME VALUE 'high' TO 'fine'",
    "ALTER TABLE odd RENAME TO even",
    "TRUNCATE snapshot",
    "TRUNCATE parts CASCADE",
    "DROP TABLE moment",
];

const IMPOSSIBLE: [(&str, &str); 14] = [
    (
        "CREATE FUNCTION pg_temp.f(text) RETURNS int RETURN 1; ALTER TABLE t ALTER a TYPE int USING pg_temp.f(a)",
        "it uses function pg_temp.f",
    ),
    ("CREATE DOMAIN pg_temp.d text; ALTER TABLE t ALTER a TYPE text USING a::d", "it uses type d"),
    (
        "CREATE TEMP SEQUENCE s; ALTER TABLE t ALTER a TYPE int USING nextval('s')",
        "it uses relation s",
    ),
    ("ALTER TABLE t ALTER a TYPE int USING own.two()", "it uses function own.two"),
    ("ALTER TABLE done ALTER id TYPE int USING id + 1", "cannot give new values to the key"),
    ("CREATE VIEW w AS TABLE own.t", "needs table own.t, which is outside"),
    ("CREATE TABLE u (LIKE own.t)", "LIKE names a table outside"),
    ("ALTER TABLE own.t SET SCHEMA public", "already exists"),
    ("ALTER TABLE log SET SCHEMA own", "into or out of the exchanged schemas"),
    ("GRANT SELECT ON t, own.t TO PUBLIC", "both inside and outside"),
    ("CREATE TABLE u (r int4range, EXCLUDE USING gist (r WITH &&))", "exclusion or deferrable"),
    (
        "CREATE FUNCTION f() RETURNS void AS 'CREATE TABLE u ()' LANGUAGE sql; SELECT f()",
        "cannot find the text",
    ),
    ("ALTER TABLE t REPLICA IDENTITY DEFAULT", "REPLICA IDENTITY FULL"),
    ("DROP SCHEMA public CASCADE", "drops or renames an exchanged schema"),
];

#[test]
#[ignore = "long"]
fn each_class_of_change_travels_or_is_rejected() -> Result<()> {
    let scenario = Scenario::new("statements of each class: alone, in scripts, and in DO blocks");
    let regions = pair(SCHEMA, &[])?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    regions.cut_off("eu");
    ADDITIVE.iter().try_for_each(|sql| us.run(sql))?;
    eu.run("INSERT INTO t (a, n) VALUES ('during the partition', 1)")?;
    regions.heal();
    regions.check_whole()?;
    let facts = "SELECT has_table_privilege('reader', 'odd', 'SELECT') AND obj_description('odd'::regclass) = ';$$'
                     AND to_regclass('undone') IS NULL AND (SELECT indisvalid FROM pg_index WHERE indexrelid = 'by_a'::regclass)";
    regions.wait_for(facts, "t")?;
    eu.rejects("CREATE INDEX CONCURRENTLY by_n ON t (n)", "make the change in region us")?;
    ensure!(eu.value("SELECT to_regclass('by_n') IS NULL")? == "t", "an invalid index is left");

    scenario.step("changes that need quiet");
    QUIET.iter().try_for_each(|sql| us.rejects(sql, "QR023"))?;
    us.rejects("DELETE FROM snapshot", "exchange only the inserts")?;
    us.migrate(&QUIET.join(";"))?;
    regions.check_whole()?;

    scenario.step("changes that cannot travel");
    for (sql, why) in IMPOSSIBLE {
        let error = us.migrate(sql).err().map(|error| error.to_string()).unwrap_or_default();
        ensure!(error.contains(why), "{sql}: {error:?}");
    }

    scenario.step("a change that fails in one region");
    eu.run("CREATE SCHEMA own; CREATE VIEW own.v AS SELECT line FROM log")?;
    us.run("ALTER TABLE log ADD level int; ALTER TABLE log DROP line; INSERT INTO log VALUES (3)")?;
    eu.wait_status("(ALTER TABLE log DROP line) fails here")?;
    eu.run("DROP VIEW own.v")?;
    eu.wait_for("SELECT level FROM log", "3")?;
    let mut by_hand = eu.session()?;
    for sql in [
        "BEGIN",
        "SET LOCAL quorate.local = on",
        "CREATE TABLE twice (id int PRIMARY KEY)",
        "COMMIT",
    ] {
        by_hand.simple(sql)?.ok()?;
    }
    us.run("CREATE TABLE twice (id int PRIMARY KEY); INSERT INTO twice VALUES (1)")?;
    eu.wait_status("already exists")?;
    eu.run("SELECT quorate.skip_change(number) FROM quorate.next_change")?;
    regions.check_whole()
}

/// Tokens in which a semicolon, a quote or a comment could mislead the reader of statements.
const TRAPS: [&str; 16] = [
    "';'",
    "'a''; b'",
    r"E'\';'",
    r"'\'",
    "$$;'$$",
    "$a$ $$ ; $b$ $a$",
    "$é$;$é$",
    "1 /* ; /* ' */ ; */",
    "2 -- ; '\n",
    "(SELECT 3 AS \";\"\"\")",
    "(SELECT 4 AS a$b$)",
    "(SELECT 5 AS e$$)",
    "6 /*/ ; */",
    "7 - -1",
    "CASE WHEN true THEN ';' END",
    "(SELECT 8 AS begin)",
];

#[test]
#[ignore = "long"]
fn scripts_are_split_as_postgresql_splits_them() -> Result<()> {
    let _scenario = Scenario::new("random scripts with traps for a lexer, and random bytes");
    let regions = pair("", &[])?;
    let (us, mut random) = (&regions["us"], Random::new(1));
    let mut pick = |from: &[&'static str]| *random.pick(from);
    for round in 0..20 {
        let mut statement = |n| {
            let values: Vec<_> = (0..if n == 7 { 200 } else { 3 })
                .map(|_| format!("({})::text", pick(&TRAPS)))
                .collect();
            format!("CREATE VIEW v{round}_{n} AS SELECT ARRAY[{}]", values.join(", "))
        };
        let statements: Vec<_> = (0..10).map(&mut statement).collect();
        let script: String =
            statements.iter().map(|sql| format!("SELECT {}; ;{sql} ;", pick(&TRAPS))).collect();
        us.run(&script)?;
        let logged = "SELECT string_agg(statement, chr(1) ORDER BY number) FROM (TABLE quorate.change ORDER BY 1 DESC LIMIT 10) c";
        ensure!(us.value(logged)? == statements.join("\u{1}"), "{script}");
    }
    // The reader must end within any text.
    let fuzz = "SELECT count(*) FROM (SELECT setseed(0.5)) seed, generate_series(1, 3000) n, LATERAL (
            SELECT string_agg((ARRAY[chr(39), '\"', '$', 'e', '\\', '-', '/', '*', ';', '(', ')', ' ', 'é', E'\\n'])[1 + (random() * 13)::int], '')
            FROM generate_series(0, n % 12)) made (script), quorate.read_statement(script, n % 2 = 0) r
        WHERE r.first > r.last OR r.last > length(script) OR substr(script, r.next - 1, 1) <> ';'";
    ensure!(us.value(fuzz)? == "0", "a statement lies outside its script");
    regions.check_whole()
}
