//! Rows that must stay in their region.

use anyhow::{Result, ensure};
use quorate_e2e::regions::{Region, Regions};
use quorate_e2e::{Cluster, Scenario};

use super::tap::Taps;

const SCHEMA: &str =
    "CREATE TABLE invoices (region text, id text, residence text, body text, tax text UNIQUE,
    PRIMARY KEY (region, id))";
const RULE: &str =
    r#""public.invoices" = { writes = "owner", owner = "region", stays = "residence = 'eu'" }"#;
const ROWS: &str = "SELECT string_agg(id || ':' || body, ' ' ORDER BY id) FROM invoices";

#[test]
#[ignore = "long"]
fn rows_that_must_stay_are_in_no_byte_between_regions() -> Result<()> {
    let scenario = Scenario::new(
        "a tap decrypts all traffic between two regions: a join, the streams and repairs carry \
         neither keys nor values of rows that must stay",
    );
    let taps = Taps::new()?;
    let tapped = |name: &str| -> Result<Region> {
        let mut region = Region::start(name, Cluster::of(1).config(&taps.config()), SCHEMA)?;
        region.gateways = vec![taps.before(region.gateways[0])?];
        Ok(region)
    };
    let write = |when: &str| {
        format!(
            "INSERT INTO invoices VALUES ('eu', 'SECRET-{when}', 'eu', 'SECRET'), ('eu', '{when}', NULL, 'by-{when}'),
                 ('eu', 'SECRET-{when}-deleted', 'eu', 'SECRET');
             UPDATE invoices SET body = 'SECRET-{when}' WHERE residence = 'eu';
             DELETE FROM invoices WHERE id LIKE '%-deleted'"
        )
    };
    let mut regions = Regions::new(SCHEMA, RULE);
    regions.add(tapped("eu")?)?;
    regions["eu"].wait_status("rows stay if")?;
    regions["eu"].run(&write("join"))?;
    regions.add(tapped("aa")?)?;
    let (eu, other) = (&regions["eu"], &regions["aa"]);

    scenario.step("the stream");
    eu.run(&write("stream"))?;
    other.wait_for(ROWS, "join:by-join stream:by-stream")?;
    eu.run("UPDATE invoices SET residence = 'eu', body = 'SECRET' WHERE id = 'join'")?;
    other.wait_for(ROWS, "stream:by-stream")?;

    scenario.step("a row that must stay is parked");
    eu.run("INSERT INTO invoices VALUES ('eu', 'SECRET-parked', 'eu', 'SECRET', 'same')")?;
    other.run("INSERT INTO invoices VALUES ('aa', 'other', 'aa', 'x', 'same')")?;
    eu.wait_for("SELECT count(*) FROM quorate.parked", "1")?;

    scenario.step("a repair after a lost slot");
    regions.cut_off("eu");
    eu.run(&write("repair"))?;
    eu.run("UPDATE invoices SET residence = 'eu', body = 'SECRET' WHERE id = 'stream'")?;
    eu.cluster.command("n1", &["slots", "drop", "region_aa", "--yes"])?;
    regions.heal();
    other.wait_for(ROWS, "other:x repair:by-repair")?;
    regions.check("")?;

    eu.wait_for("SELECT count(*) FROM invoices WHERE residence = 'eu'", "5")?;
    ensure!(
        ["by-join", "by-stream", "by-repair"].iter().all(|text| taps.saw(text)),
        "the tap is blind"
    );
    ensure!(!taps.saw("SECRET"), "a row has left its region");
    Ok(())
}
