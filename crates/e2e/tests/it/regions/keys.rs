//! Keys that two regions could both use: from sequences, and from times without a table rule.

use anyhow::{Result, ensure};
use quorate_e2e::Scenario;
use quorate_e2e::regions::Regions;

use super::{latest_for, pair};

const SEQUENCES: &str = "
    CREATE TABLE serial (id bigserial PRIMARY KEY);
    CREATE SEQUENCE by_trigger; CREATE SEQUENCE by_function; CREATE SEQUENCE by_application;
    CREATE FUNCTION give_key() RETURNS trigger LANGUAGE plpgsql
        AS $$ BEGIN NEW.id := 'k' || nextval('by_trigger'); RETURN NEW; END $$;
    CREATE TABLE triggered (id text PRIMARY KEY);
    CREATE TRIGGER give_key BEFORE INSERT ON triggered FOR EACH ROW EXECUTE FUNCTION give_key();
    CREATE FUNCTION next_key() RETURNS bigint LANGUAGE sql AS $$ SELECT nextval('by_function') $$;
    CREATE TABLE called (id bigint PRIMARY KEY DEFAULT next_key());
    CREATE TABLE given (id bigint PRIMARY KEY); CREATE SEQUENCE blocks INCREMENT 64 OWNED BY called.id";
const TABLES: &str = "serial triggered called given";

#[test]
#[ignore = "long"]
fn sequences_stay_on_their_offset() -> Result<()> {
    let _scenario = Scenario::new(
        "both regions set their sequences to the same value, and draw keys in several ways during a \
         partition: every insert survives or is rejected",
    );
    let regions = pair(SEQUENCES, &latest_for(TABLES))?;
    regions
        .wait_for("SELECT increment_by FROM pg_sequences WHERE sequencename = 'blocks'", "4096")?;
    regions["us"].rejects("ALTER SEQUENCE serial_id_seq INCREMENT 64", "would overlap")?;
    regions.cut_off("eu");
    for region in &regions.all {
        let insert = "INSERT INTO serial DEFAULT VALUES";
        region.run(&format!("SELECT setval('serial_id_seq', 1000); {insert}"))?;
        region.run(&format!("SELECT setval('serial_id_seq', 2000, false); {insert}"))?;
        region.run(&format!(
            "ALTER SEQUENCE serial_id_seq INCREMENT 1 RESTART 3000; {insert}; {insert}"
        ))?;
        region.rejects(
            "SELECT setval('serial_id_seq', 4010); INSERT INTO serial VALUES (4010)",
            "gave it after setval",
        )?;
        region.run("INSERT INTO triggered DEFAULT VALUES; INSERT INTO called DEFAULT VALUES")?;
        let drawn = "INSERT INTO given VALUES (nextval('by_application'))";
        region.rejects(
            &format!("SELECT setval('by_application', 5); {drawn}"),
            "the same values in all regions",
        )?;
        region.run(&format!("ALTER SEQUENCE by_application OWNED BY given.id; {drawn}"))?;
    }
    regions.heal();
    for (table, rows) in TABLES.split(' ').zip(["8", "2", "2", "2"]) {
        regions.wait_for(&format!("SELECT count(*) FROM {table}"), rows)?;
    }
    regions.check(TABLES)
}

const ROWS: &str = "SELECT string_agg(id || v, ' ' ORDER BY id) FROM t";

fn set_rules(regions: &mut Regions, tables: &str) -> Result<()> {
    regions.rules = latest_for(tables);
    regions.configure()?;
    regions.wait_for(
        "SELECT count(*) FROM quorate.exchanged",
        &tables.split_whitespace().count().to_string(),
    )
}

/// Waits until both streams have stopped with these words, and checks the rows of each region.
fn stops(regions: &Regions, words: &str, rows: [&str; 2]) -> Result<()> {
    for (region, rows) in regions.all.iter().zip(rows) {
        region.wait_status(words)?;
        ensure!(region.value(ROWS)? == rows, "{} has {}", region.name, region.value(ROWS)?);
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_rule_replaces_no_row_that_was_written_without_it() -> Result<()> {
    let scenario = Scenario::new(
        "both regions write a table before it has a rule, and between two rules: the streams wait \
         until an operator has chosen",
    );
    let mut regions = pair("CREATE TABLE t (id int PRIMARY KEY, v text, n int)", "")?;
    regions["us"].run("INSERT INTO t VALUES (1, 'us'), (2, 'us')")?;
    regions["eu"].run("INSERT INTO t VALUES (1, 'eu'), (3, 'eu')")?;
    set_rules(&mut regions, "t")?;
    stops(&regions, "public.t has keys that hold other rows", ["1us 2us", "1eu 3eu"])?;
    regions["us"].run("SELECT quorate.accept_rows('public.t')")?;
    regions.wait_for(ROWS, "1eu 2us 3eu")?;
    regions.wait_streams()?;

    scenario.step("a rewrite without writes");
    set_rules(&mut regions, "")?;
    regions.all.iter().try_for_each(|region| region.run("ALTER TABLE t ALTER n TYPE bigint"))?;
    set_rules(&mut regions, "t")?;
    regions.wait_streams()?;

    scenario.step("a delete between two rules");
    set_rules(&mut regions, "")?;
    regions["us"].run("DELETE FROM t WHERE id = 3")?;
    set_rules(&mut regions, "t")?;
    stops(&regions, "public.t has changed while it had no rule", ["1eu 2us", "1eu 2us 3eu"])?;
    let eu = &regions["eu"];
    eu.apply(&regions.document("eu", ""))?;
    eu.wait_for("SELECT count(*) FROM quorate.exchanged", "0")?;
    eu.run("TRUNCATE t")?;
    set_rules(&mut regions, "t")?;
    regions.wait_for(ROWS, "1eu 2us")?;
    regions.check("t")
}
