//! The version of Quorate's objects in a region's database.

use anyhow::{Result, ensure};
use quorate_e2e::binary::Binary;
use quorate_e2e::regions::Regions;
use quorate_e2e::{Cluster, Scenario};

use super::pair;
use crate::upgrade_data::upgrade_single_node;

const SCHEMA: &str = "CREATE TABLE notes (id int PRIMARY KEY)";
const RULES: &str = r#""public.notes" = { writes = "anywhere", conflict = "latest" }"#;
const COUNT: &str = "SELECT count(*) FROM notes";

#[test]
#[ignore = "long"]
fn a_newer_schema_is_rejected() -> Result<()> {
    let _scenario = Scenario::new(
        "a region finds the schema of a newer Quorate: it reports the remedy, and applies no row",
    );
    let regions = pair(SCHEMA, RULES)?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    us.run("UPDATE quorate.schema_version SET version = version + 1000")?;
    us.wait_status("upgrade Quorate on all nodes of this cluster")?;
    eu.wait_for("SELECT count(*) FROM pg_replication_slots WHERE active", "0")?;
    eu.run("INSERT INTO notes VALUES (1)")?;
    ensure!(us.value(COUNT)? == "0", "us has applied a row");

    us.run("UPDATE quorate.schema_version SET version = version - 1000")?;
    regions.wait_for(COUNT, "1")?;
    regions.check("notes")
}

const BLOCKS: &str = "
    CREATE TABLE book (id bigint PRIMARY KEY); CREATE SEQUENCE book_seq INCREMENT 50;
    ALTER SEQUENCE book_seq OWNED BY book.id; CREATE SEQUENCE free_seq";
const DRAW: &str = "INSERT INTO book SELECT generate_series(n - 49, n) FROM nextval('book_seq') n";

#[test]
#[ignore = "long, release 0.3.0, 1 min"]
fn whole_schemas_survive_an_upgrade() -> Result<()> {
    let scenario = Scenario::new(
        "two regions of 0.3.0 are upgraded in turn, and one goes back: migrations travel all the while",
    );
    let old = Binary::find_released()?;
    let cluster = || Cluster::of(1).binary(old.clone());
    let mut regions = Regions::whole(BLOCKS, &[], vec![("us", cluster()), ("eu", cluster())])?;
    for name in ["us", "eu"] {
        upgrade_single_node(&mut regions.get_mut(name)?.cluster)?;
        regions[name].wait_for("SELECT revision > 4 FROM quorate.schema_version", "t")?;
        regions.wait_streams()?;
        regions["us"].migrate(&format!("ALTER TABLE book ADD {name} real DEFAULT random()"))?;
        regions.check_whole()?;
    }
    regions.wait_for("SELECT string_agg(increment_by::text, ' ' ORDER BY sequencename) FROM pg_sequences WHERE schemaname = 'public'", "3200 64")?;
    regions.cut_off("eu");
    regions.all.iter().try_for_each(|region| region.run(DRAW))?;
    regions.heal();
    regions.wait_for("SELECT count(*) FROM book", "100")?;

    scenario.step("the older program is the writer again");
    let eu = &mut regions.get_mut("eu")?.cluster;
    eu.stop_quorate("n1")?;
    eu.use_binary(old);
    eu.restart("n1")?;
    regions.wait_streams()?;
    regions["us"].migrate("ALTER TABLE book ALTER us TYPE numeric")?;
    regions.check_whole()
}
