//! Regions change their major version one after the other.

use anyhow::{Result, ensure};
use quorate_e2e::Scenario;
use quorate_e2e::needs::new_major;
use quorate_e2e::regions::Regions;

use super::under_load;
use crate::major_version::{MAJOR, running, sixteen_and_eighteen, upgrade, use_new_programs};

const NAMES: [&str; 3] = ["us", "eu", "ap"];
const SCHEMA: &str = "
    CREATE TYPE state AS ENUM ('open', 'paid');
    CREATE TABLE orders (id bigserial PRIMARY KEY, region text NOT NULL, state state DEFAULT 'open');
    CREATE TABLE profiles (id int PRIMARY KEY, name text UNIQUE);
    CREATE TABLE stock (id int PRIMARY KEY, quantity int NOT NULL);
    CREATE TABLE log (line text);
    INSERT INTO profiles SELECT n, 'name ' || n FROM generate_series(1, 9) n;
    INSERT INTO stock VALUES (1, 0)";
const COUNTER: &str =
    "public.stock={ writes = 'anywhere', conflict = 'merge', merge = { quantity = 'counter' } }";
const VERSIONS: &str =
    "SELECT string_agg(concat(id, v.*), ' ' ORDER BY id) FROM profiles, quorate.version(xmin) v";

fn statements(region: &str, count: u64) -> String {
    format!(
        "INSERT INTO orders (region) VALUES ('{region}'); UPDATE stock SET quantity = quantity + 1;
         UPDATE profiles SET name = '{region} {count}' WHERE id = 1; INSERT INTO log VALUES ('{region}')"
    )
}

#[test]
#[ignore = "long, alone, pg16, pg18, 9 min"]
fn three_regions_go_from_16_to_18_while_the_others_write() -> Result<()> {
    let scenario = Scenario::new("each region keeps its rows' versions, and all end equal");
    let (old, new) = sixteen_and_eighteen()?;
    let regions =
        Regions::whole(SCHEMA, &[COUNTER], NAMES.map(|it| (it, running(&old, 1))).into())?;
    regions["eu"].run("UPDATE profiles SET name = 'of eu' WHERE id = 2")?;
    regions["us"].run("UPDATE profiles SET name = 'of us' WHERE id = 3")?;
    let mut written = 0;
    for region in &regions.all {
        regions.wait_streams()?;
        let versions = || region.value(&format!("{VERSIONS} WHERE id > 1"));
        let before = versions()?;
        use_new_programs(&region.cluster, &new)?;
        let check = ["upgrade", "prepare", new_major()?, "--check", "--no-rehearsal"];
        region.cluster.refuses("n1", &check, &["use `switch --simple`"])?;
        let others: Vec<_> = regions.all.iter().filter(|it| it.name != region.name).collect();
        let counts = under_load(&others, statements, || {
            region.run(&statements(&region.name, 0))?;
            upgrade(&region.cluster, &["switch", "--simple", new_major()?])?;
            region.run(&statements(&region.name, 0))?;
            upgrade(&region.cluster, &["finish", "--yes"]).map(drop)
        })?;
        written += 2 + counts.iter().sum::<u64>();
        ensure!(region.value(MAJOR)? == new_major()?);
        ensure!(versions()? == before, "{} had {before}, and has {}", region.name, versions()?);
        scenario.step(format!("{} is upgraded; {written} orders so far", region.name));
    }
    regions.wait_for("SELECT count(*) FROM orders", &written.to_string())?;
    regions.wait_for("SELECT count(*) FROM log", &written.to_string())?;
    regions.wait_for("SELECT quantity FROM stock", &written.to_string())?;
    regions.wait_for("SELECT count(*) FROM quorate.conflict WHERE kind = 'repaired'", "0")?;

    scenario.step("a conflict and a migration end as before");
    regions.cut_off("ap");
    regions["ap"].run("UPDATE profiles SET name = 'first' WHERE id = 2")?;
    regions["us"].run("UPDATE profiles SET name = 'last' WHERE id = 2")?;
    regions.heal();
    regions.wait_for("SELECT name FROM profiles WHERE id = 2", "last")?;
    regions["us"].run("ALTER TABLE orders ADD note text")?;
    regions["us"].migrate("ALTER TABLE profiles ALTER id TYPE bigint")?;
    regions.check_whole()
}
