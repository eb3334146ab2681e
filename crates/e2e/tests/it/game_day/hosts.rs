//! Hosts and zones that are lost, and nodes that are wrong.

use std::process::Command;

use anyhow::{Result, ensure};
use quorate_e2e::binary::Binary;
use quorate_e2e::{Builder, Cluster, check, limits, process};
use rustix::process::Signal;

use super::Day;
use crate::common::wait_alert;

fn in_zones(zones: &[&str]) -> Builder {
    let add =
        |builder: Builder, (n, zone): (usize, &&str)| builder.zone(&format!("n{}", n + 1), zone);
    zones.iter().enumerate().fold(Cluster::of(zones.len()), add)
}

#[test]
fn the_writers_node_ends_and_then_a_host_is_replaced() -> Result<()> {
    let mut day =
        Day::begin("the writer's Quorate is killed; later its disk is lost", Cluster::of(3))?;
    day.cluster.kill_quorate("n1")?;
    day.go_to("n2");
    day.cluster.wait_other_writer("n1")?;
    let finding = day.sees(&["n1 is gone", "Quorate is not running"])?;
    let node_down = day.runbook_of(&finding, "node-down")?;
    day.go_to("n1");
    day.run(&node_down, "systemctl start quorate", &[])?;
    day.ends_well()?;

    let runbook = day.runbook("failover-happened")?;
    day.run(&runbook, "quorate events", &[])?;
    ensure!(day.run(&runbook, "quorate events --json", &[])?.0.contains("\"lost_bytes\":0"));
    day.run(&runbook, "quorate logs --since 1h --node NODE", &[("NODE", "n1")])?;

    day.go_to("n2");
    day.cluster.host_gone("n1")?;
    day.sees(&["n1 has sent no heartbeat for"])?;
    day.run(&node_down, "quorate remove NODE", &[("NODE", "n1")])?;
    day.sees(&["2 voters are no safer than 1"])?;
    let runbook = day.runbook("even-voters")?;
    day.run(&runbook, "quorate alerts silence even-voters --minutes 43200 --because \"…\"", &[])?;
    day.run(&runbook, "quorate token", &[])?;
    day.cluster.join_as("n2", &day.cluster.token("n2")?, "n4")?;
    let _new_host = day.cluster.start_guest("n4")?;
    day.no_longer_sees("voters")?;
    ensure!(day.sql("SELECT count(*) FROM orders")? == "101");
    Ok(())
}

#[test]
#[ignore = "long, 1 min"]
fn two_of_three_hosts_are_gone() -> Result<()> {
    let mut day =
        Day::begin("a majority stops, returns, and is then lost for good", Cluster::of(3))?;
    day.cluster.kill_quorate("n1")?;
    day.cluster.kill_quorate("n2")?;
    day.go_to("n3");
    let finding = day.sees(&["critical", "n3 cannot reach n1 and n2"])?;
    let runbook = day.runbook_of(&finding, "no-majority")?;
    day.run(&runbook, "quorate status", &[])?;
    for node in ["n1", "n2"] {
        day.go_to(node);
        day.run(&runbook, "systemctl start quorate", &[])?;
    }
    day.ends_well()?;
    day.run(&runbook, "quorate address NODE HOST", &[("NODE", "n3"), ("HOST", "127.0.0.1")])?;
    day.ends_well()?;

    check::copies_equal(&day.cluster)?;
    day.cluster.host_gone("n1")?;
    day.cluster.host_gone("n2")?;
    day.go_to("n3");
    day.sees(&["critical", "n3 cannot reach n1 and n2"])?;
    let recover = ["systemctl stop quorate", "quorate recover --force-new-epoch"];
    day.run_all(&runbook, &recover)?;
    day.run(&runbook, "systemctl start quorate", &[])?;
    day.ends_well()
}

#[test]
fn the_writer_is_lost_while_automation_is_paused() -> Result<()> {
    let mut day = Day::begin("the writer's PostgreSQL crashes during maintenance", Cluster::of(3))?;
    let paused = day.runbook("automation-paused")?;
    day.run_all(&paused, &["quorate pause", "quorate events"])?;
    day.cluster.kill_postmaster("n1")?;

    let finding = day.sees(&["critical", "knows no serving writer"])?;
    day.sees_headline("No node takes writes: n1 has stopped serving, and automation is paused")?;
    let runbook = day.runbook_of(&finding, "writer-down")?;
    day.run_all(&runbook, &["quorate status", "quorate resume"])?;
    day.ends_well()
}

#[test]
#[ignore = "long, 1 min"]
fn five_nodes_in_three_zones_lose_one() -> Result<()> {
    let mut day = Day::begin(
        "status warns that a zone holds a commit quorum; with its setting, writes survive that zone",
        in_zones(&["a", "a", "b", "b", "c"]),
    )?;
    let finding = day.sees(&["only on n1 and n2 in zone a", "stops all writes"])?;
    day.follow(&finding)?;
    day.ends_well()?;

    day.cluster.host_gone("n1")?;
    day.cluster.host_gone("n2")?;
    day.go_to("n5");
    day.cluster.wait_other_writer("n1")?;
    day.ends_with(&["n1", "n2"])
}

#[test]
#[ignore = "long, 1 min"]
fn a_node_goes_back_to_a_snapshot() -> Result<()> {
    let mut day = Day::begin("a standby's machine is reset to an old snapshot", Cluster::of(3))?;
    let (dir, snapshot) = (day.cluster.node("n3")?.dir().to_owned(), day.cluster.guest_dir("old"));
    day.cluster.stop_quorate("n3")?;
    ensure!(Command::new("cp").arg("-a").arg(&dir).arg(&snapshot).status()?.success());
    day.cluster.restart("n3")?;
    day.ends_well()?;
    day.cluster.stop_quorate("n3")?;
    std::fs::rename(&dir, day.cluster.guest_dir("lost"))?;
    std::fs::rename(&snapshot, &dir)?;
    day.cluster.restart("n3")?;

    let finding = day.sees(&["refused a copy of n3"])?;
    let runbook = day.runbook_of(&finding, "node-copied")?;
    day.cluster.wait_ended("n3")?;
    day.run_all(&runbook, &["quorate status", "quorate remove n3"])?;
    day.ends_with(&["voters"])
}

#[test]
#[ignore = "long, sabotage, 1 min"]
fn a_node_reports_a_split_brain_an_old_certificate_and_another_version() -> Result<()> {
    let builder = Cluster::of(3).binary(Binary::find_sabotaged()?).early_alerts();
    let mut day = Day::begin(
        "n3 reports false facts until it restarts; its alerts last while it is down",
        builder.env("n3", "QUORATE_SABOTAGE", "vitals,alert-clock"),
    )?;
    let finding = day.sees(&["SAFETY RULE VIOLATED", "seen by n3"])?;
    let runbook = day.runbook_of(&finding, "two-writers")?;
    let steps = ["quorate pause", "quorate events", "quorate status", "quorate status --json"];
    day.run_all(&runbook, &steps)?;
    day.run(&runbook, "quorate resume", &[])?;
    let skew = day.sees(&["nodes run versions"])?;
    let runbook = day.runbook_of(&skew, "version-skew")?;
    day.run(&runbook, "quorate --version", &[])?;
    let certificate = day.sees(&["n3's certificate for other nodes expires"])?;
    let runbook = day.runbook_of(&certificate, "certificate-expiry")?;

    wait_alert(&day.cluster, "n1", "certificate-expiry/n3", true)?;
    day.cluster.stop_quorate("n3")?;
    wait_alert(&day.cluster, "n1", "node-down/n3", true)?;
    ensure!(day.types("quorate alerts")?.0.contains("certificate-expiry"), "silence is no renewal");
    day.cluster.restart("n3")?;

    day.cluster.set_env("n3", "QUORATE_SABOTAGE", None)?;
    day.go_to("n3");
    day.cluster.wait_healthy_within(limits::REJOIN)?;
    day.run(&runbook, "systemctl restart quorate", &[])?;
    wait_alert(&day.cluster, "n1", "certificate-expiry/n3", false)?;
    day.ends_well()
}

#[test]
#[ignore = "long, 2 min"]
fn the_postmaster_hangs() -> Result<()> {
    let mut day =
        Day::begin("open connections work, but the writer accepts no new ones", Cluster::of(3))?;
    let mut open = day.session()?;
    open.value("SELECT 1")?;
    process::signal(process::postmaster(&day.cluster.node("n1")?.data_dir())?, Signal::STOP);
    open.simple("INSERT INTO orders VALUES (1001)")?.ok()?;

    let finding = day.sees(&["critical", "n1 cannot log in to its PostgreSQL"])?;
    day.sees_headline("New connections hang on n1")?;
    let runbook = day.runbook_of(&finding, "logins-hang")?;
    day.run(&runbook, "systemctl restart quorate", &[])?;
    day.ends_well()
}
