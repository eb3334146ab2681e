//! Writes that wait for a node's copy of the data.

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, Scenario, limits};

use crate::backups::write;
use crate::common::{ask, findings, wait_finding};

fn the_named_commands_let_writes_go_on(document: &str, is_new_term: bool) -> Result<()> {
    let scenario = Scenario::new("one standby is lost, and the other copies slowly");
    let mut cluster = Cluster::of(3).zone("n1", "a").zone("n2", "b").zone("n3", "c").start()?;
    cluster.apply("n1", &format!("clone_max_rate_mb = 1\n{document}"))?;
    write(&cluster, "CREATE DATABASE ballast STRATEGY file_copy")?;
    cluster.wait_healthy()?;
    cluster.command("n1", &["rebuild", "n3", "--yes"])?;
    cluster.host_gone("n2")?;
    if is_new_term {
        cluster.kill_postmaster("n1")?;
        wait_finding(
            &cluster,
            "n1",
            "writer-down/: n1 knows no serving writer: n1 does not serve. Cause: waiting until",
        )?;
    }
    let finding = cluster.wait_until(limits::RECOVER, "the status has the time left", || {
        let all = ask(&cluster, "n1", "/api/status")?["warnings"].as_array()?.clone();
        let mut all = all.into_iter().map(|it| it.to_string());
        let words = ["writes wait for the copy", "left, about", "only on n1 until"];
        all.find(|it| words.iter().all(|word| it.contains(word)))
    })?;
    scenario.step(cluster.output("n1", &["status"])?.1);
    for command in finding.split('`').filter_map(|it| it.strip_prefix("quorate ")) {
        cluster.command("n1", &command.split(' ').collect::<Vec<_>>())?;
    }
    write(&cluster, "CREATE TABLE sooner ()")?;
    let status = ask(&cluster, "n3", "/api/status").context("no status")?;
    ensure!(status["nodes"]["n3"]["status"]["doing"] == "cloning", "the copy has ended first");
    ensure!(!findings(&cluster, "n1").concat().contains("writes-await-copy"));
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_new_writer_serves_before_the_copy_ends() -> Result<()> {
    the_named_commands_let_writes_go_on("", true)
}

#[test]
#[ignore = "long"]
fn commits_go_on_in_one_zone() -> Result<()> {
    the_named_commands_let_writes_go_on("copy_zones = 2\nmin_copy_zones = 2", false)
}

#[test]
#[ignore = "long"]
fn commits_go_on_without_a_named_node() -> Result<()> {
    the_named_commands_let_writes_go_on("timing = 'sync'\nsync_nodes = ['n3']", false)
}
