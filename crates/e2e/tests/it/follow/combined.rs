//! A follower beside other features.

use anyhow::{Result, ensure};
use quorate_e2e::{Cluster, Scenario};

use super::{Pair, follows, insert, lead, refused, run, shows, sql};
use crate::slots::session;

/// All clusters share this host, so the tablespace lies in each data directory.
fn create_tablespace(cluster: &Cluster, name: &str) -> Result<()> {
    let mut writer = session(cluster, &cluster.wait_writer()?)?;
    for statement in [
        "SET allow_in_place_tablespaces = on".to_owned(),
        format!("CREATE TABLESPACE {name} LOCATION ''"),
        format!("CREATE TABLE in_{name} TABLESPACE {name} AS SELECT '{name}' AS place"),
    ] {
        writer.simple(&statement)?.ok()?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn tablespaces_reach_the_follower_and_other_features_name_their_remedy() -> Result<()> {
    let scenario = Scenario::new("a follower copies one tablespace, replays another, and leads");
    let pair = Pair::apart(1)?;
    pair.east.apply("n1", "[postgresql]\nallow_in_place_tablespaces = \"on\"")?;
    create_tablespace(&pair.east, "early")?;
    let Pair { east, west, line: _line } = pair.connect()?;
    create_tablespace(&east, "late")?;
    sql(&east, "CREATE DATABASE shop")?;
    insert(&east, 1)?;
    shows(&west, 1)?;

    scenario.step("a region is refused before its database changes");
    for command in [&["create", "us"][..], &["check"]] {
        let args = [&["region"], command, &["--database", "shop", "--schema", "public"]].concat();
        east.refuses("n1", &args, &["a follower could not continue the exchange"])?;
    }
    let mut shop = crate::major_version::session(&east, "n1", "shop")?;
    ensure!(shop.value("SELECT to_regnamespace('quorate') IS NULL")? == "t");

    scenario.step("a stream does not keep the lead where it is");
    sql(&east, "CREATE TABLE t (id int PRIMARY KEY)")?;
    let create = ["stream", "create", "s", "--database", "postgres", "--owner", "o"];
    run(&east, &[&create[..], &["--tables", "t"]].concat())?;
    refused(run(&west, &["copy", "status"]), "so it has no writer")?;

    lead(&west)?;
    follows(&east)?;
    ensure!(sql(&west, "TABLE in_early UNION ALL TABLE in_late")? == "earlylate");
    Ok(())
}
