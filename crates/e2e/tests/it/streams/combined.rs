//! Streams beside other features.

use anyhow::{Result, ensure};
use quorate_e2e::regions::{DATABASE, Regions};
use quorate_e2e::{Cluster, Scenario, limits};
use serde_json::Value;

use super::{Consumer, last_token, report, sql};
use crate::backups::archive;
use crate::copy::{conninfo, copy, plain};

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)";

/// The IDs in the rows of events.
fn ids(events: &[Value]) -> Vec<i64> {
    events.iter().filter_map(|event| event["after"]["id"].as_i64()).collect()
}

#[test]
#[ignore = "long"]
fn a_stream_has_the_changes_of_all_regions() -> Result<()> {
    let _scenario = Scenario::new("a stream in one region gets its own rows and the other's, once");
    let regions = Regions::whole(TABLE, &[], vec![("us", Cluster::of(1)), ("eu", Cluster::of(1))])?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    let create = ["stream", "create", "s", "--database", DATABASE, "--owner", "o", "--tables", "t"];
    let secret = us.cluster.command("n1", &create)?["access_token"].as_str().map(str::to_owned);
    let consumer =
        Consumer { name: "s", secret: secret.unwrap_or_default(), node: "n1".to_owned() };
    let snapshot = consumer.read(&us.cluster, "")?;
    eu.run("INSERT INTO t VALUES (2)")?;
    us.wait_for("SELECT count(*) FROM t", "2")?;
    us.run("INSERT INTO t VALUES (3)")?;
    let changes = consumer.read(&us.cluster, &format!("after={}", last_token(&snapshot)?))?;
    ensure!((ids(&snapshot), ids(&changes)) == (vec![1], vec![2, 3]), "{snapshot:?} {changes:?}");
    regions.check_whole()
}

#[test]
#[ignore = "long"]
fn a_stream_continues_when_a_copy_moves_the_writes_away() -> Result<()> {
    let _scenario = Scenario::new("the way back of a copy feeds the stream, which outlives it");
    let cluster = Cluster::of(1).start()?;
    let other = plain(&cluster)?;
    sql(&cluster, TABLE)?;
    let consumer = Consumer::create(&cluster, "s", "t", &[])?;
    let token = last_token(&consumer.read(&cluster, "")?)?;
    let to = conninfo(&other, "postgres");
    copy(&cluster, &["start", "t", "--database", "postgres", "--to", &to])?;
    sql(&cluster, "INSERT INTO t VALUES (2)")?;
    copy(&cluster, &["switch"])?;
    other.sql(&["\\connect shop", "INSERT INTO t VALUES (3)"])?;
    copy(&cluster, &["back"])?;
    copy(&cluster, &["finish", "--yes"])?;
    sql(&cluster, "INSERT INTO t VALUES (4)")?;
    let changes = consumer.read(&cluster, &format!("after={token}"))?;
    ensure!(ids(&changes) == [2, 3, 4], "{changes:?}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_restore_in_place_ends_a_stream_with_a_gap() -> Result<()> {
    let _scenario = Scenario::new("a consumer that has seen a discarded row must begin again");
    let cluster = Cluster::of(1).start()?;
    archive(&cluster, "")?;
    sql(&cluster, TABLE)?;
    let consumer = Consumer::create(&cluster, "s", "t", &[])?;
    cluster.command_until_done("n1", &["backup"])?;
    cluster.command("n1", &["backup", "point", "good"])?;
    sql(&cluster, "INSERT INTO t VALUES (2)")?;
    let token = last_token(&consumer.read(&cluster, "")?)?;
    let path = "/api/combinations?operation=restore_in_place";
    let checked = crate::common::ask(&cluster, "n1", path).unwrap_or_default();
    ensure!(checked["notes"][0].as_str().is_some_and(|it| it.contains("gap")), "{checked}");
    cluster.command("n1", &["restore", "--to", "good", "--replace", "--yes"])?;
    cluster.wait_until(limits::RECOVER, "the stream has a gap", || {
        (report(&cluster, "s")?["state"] == "gap").then_some(())
    })?;
    consumer.is_rejected(&cluster, &format!("after={token}"), 410, "gap")?;
    cluster.command("n1", &["stream", "reset", "s", "--yes"])?;
    ensure!(ids(&consumer.read(&cluster, "")?) == [1]);
    Ok(())
}
