//! Parked rows: twins, rows that return, and `quorate region parked`.

use anyhow::{Result, ensure};
use quorate_e2e::Scenario;

use super::{latest_for, pair};

const SCHEMA: &str =
    "CREATE TABLE member (id bigserial PRIMARY KEY, who text UNIQUE, note text DEFAULT '')";
const ROWS: &str = "SELECT coalesce(string_agg(who || note, ' ' ORDER BY who), '') FROM member";
const PARKED: &str = "SELECT count(*) FROM quorate.parked";

#[test]
#[ignore = "long"]
fn a_twin_never_returns_and_other_parked_rows_are_reported() -> Result<()> {
    let scenario = Scenario::new(
        "both regions insert the same unique values: equal rows are one fact that one delete ends, \
         and differing rows return with a record, unless an operator discards them",
    );
    let regions = pair(SCHEMA, &latest_for("member"))?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    regions.cut_off("eu");
    us.run("INSERT INTO member VALUES (1, 'twin', ''), (2, 'ended', ''), (3, 'back', 'us'), (4, 'gone', 'us')")?;
    us.run("DELETE FROM member WHERE who = 'ended'")?;
    eu.run("INSERT INTO member VALUES (11, 'twin', ''), (12, 'ended', ''), (13, 'back', 'eu'), (14, 'gone', 'eu')")?;
    regions.heal();
    us.wait_for("SELECT count(*) >= 3 FROM quorate.conflict WHERE kind = 'unique_key'", "t")?;
    us.run("DELETE FROM member WHERE who = 'twin'")?;
    regions.wait_for(PARKED, "2")?;
    // The insert of `eu` is later than the delete of `us`, so it states the fact anew.
    regions.wait_for(ROWS, "backus ended goneus")?;

    scenario.step("list, retry and discard");
    let listed = us.command(&["parked", "--retry"])?;
    ensure!(listed[1]["key"][0] == "14" && listed[1]["row"]["note"] == "eu", "{listed}");
    let discard = |key| ["parked", "--table", "public.member", "--yes", "--discard", key];
    us.refuses(&discard("4"), "no parked row with this key")?;
    us.command(&discard("14"))?;
    regions.wait_for(PARKED, "1")?;
    eu.run("DELETE FROM member WHERE note = 'us'")?;
    regions.wait_for(ROWS, "backeu ended")?;
    regions.wait_for(
        "SELECT count(*) FROM quorate.conflict WHERE kind = 'unparked' AND key = '[\"13\"]'",
        "1",
    )?;

    scenario.step("a row that other regions use");
    eu.run("ALTER TABLE member ADD CONSTRAINT short CHECK (length(note) < 3)")?;
    us.run("INSERT INTO member VALUES (5, 'x', 'long')")?;
    eu.wait_for(PARKED, "1")?;
    eu.refuses(&discard("5"), "other regions may use the row")?;
    eu.run("ALTER TABLE member DROP CONSTRAINT short")?;
    ensure!(eu.command(&["parked", "--retry"])?.as_array().is_some_and(Vec::is_empty));
    regions.check("member")
}
