//! The writer's node dies at each step of an upgrade.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::needs::new_major;
use quorate_e2e::workload::Workload;
use quorate_e2e::{Cluster, Scenario, limits, local};

use super::{MAJOR, check_ended, session, upgradable, upgrade, wait_ready, wait_settled};
use crate::common::{ask, flows, patient, settle};

/// Stands for the moment at which the switch has begun a term.
const SWITCHED: &str = "the next term";

/// Runs a command, and kills the writer's node at a step, or at the command's end if the step was too
/// short to see. Returns the version of all nodes afterwards.
fn kill_at(
    scenario: &Scenario,
    cluster: &mut Cluster,
    workload: &Workload,
    args: &[&str],
    step: &str,
) -> Result<String> {
    let writer = cluster.wait_healthy()?.writer.context("no writer")?;
    let (term, mut slow) = (cluster.term(), session(cluster, &writer, "postgres")?);
    if step == "holding clients" {
        slow.simple("BEGIN; SELECT 1")?.ok()?;
    }
    let mut command = Command::new(cluster.binary().path());
    command.arg("upgrade").args(args).arg("--dir").arg(cluster.node(&writer)?.dir());
    let (mut child, deadline) =
        (command.stderr(Stdio::null()).spawn()?, Instant::now() + limits::COMMAND);
    let is_reached = || match step {
        SWITCHED => Some(ask(cluster, &writer, "/api/status")?["term"].as_u64()? > term),
        _ => Some(
            ask(cluster, &writer, "/api/upgrade")?["upgrade"]["progress"]["step"]
                .as_str()?
                .starts_with(step),
        ),
    };
    while is_reached() != Some(true) && child.try_wait()?.is_none() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(5));
    }
    let ended = child.try_wait()?;
    ensure!(ended.is_none_or(|status| status.success()), "{args:?} has failed before {step}");
    cluster.kill_quorate(&writer)?;
    child.kill().and_then(|()| child.wait())?;
    let next = cluster.wait_other_writer(&writer)?;
    flows(cluster, workload)?;
    let major = local::one(&cluster.node(&next)?.socket_dir(), MAJOR)?;
    cluster.restart(&writer)?;
    cluster.wait_healthy_within(limits::REJOIN)?;
    for node in cluster.nodes() {
        ensure!(
            local::one(&node.socket_dir(), MAJOR)? == major,
            "{} runs another version",
            node.name()
        );
    }
    scenario.step(format!(
        "{args:?}, killed {} {step}: {next} writes with {major}",
        if ended.is_some() { "after" } else { "at" }
    ));
    Ok(major)
}

#[test]
#[ignore = "long, alone, pg18, pg-old, 3 min"]
fn a_kill_at_each_step_leaves_one_version_writing() -> Result<()> {
    let scenario = Scenario::new(
        "the writer's node dies at each step: one version writes, no row is lost, and the commands go on",
    );
    let (mut cluster, old) = upgradable(3)?;
    let workload = cluster.workload(patient(), &[]);
    let prepare = ["prepare", new_major()?, "--no-rehearsal"];
    for step in ["publishing", "copying", "running pg_upgrade:", "collecting", "comparing"] {
        ensure!(kill_at(&scenario, &mut cluster, &workload, &prepare, step)? == old);
        // The next writer goes on if it has copied the spare already.
        match wait_settled(&cluster)?["stage"] == "ready" {
            true => upgrade(&cluster, &["abandon"]).map(drop)?,
            false => cluster.refuses("n1", &["upgrade", "switch"], &["cannot take over"])?,
        }
    }
    ensure!(
        kill_at(
            &scenario,
            &mut cluster,
            &workload,
            &["switch", "--simple", new_major()?],
            "running pg_upgrade"
        )? == old
    );
    upgrade(&cluster, &["abandon"])?;
    check_ended(&cluster, &old)?;

    upgrade(&cluster, &prepare)?;
    ensure!(kill_at(&scenario, &mut cluster, &workload, &["switch"], "holding clients")? == old);
    wait_ready(&cluster)?;
    upgrade(&cluster, &["switch"])?;
    ensure!(kill_at(&scenario, &mut cluster, &workload, &["back"], SWITCHED)? == old);
    wait_ready(&cluster)?;
    ensure!(kill_at(&scenario, &mut cluster, &workload, &["switch"], SWITCHED)? == new_major()?);
    wait_ready(&cluster)?;
    upgrade(&cluster, &["back"])?;
    wait_ready(&cluster)?;
    upgrade(&cluster, &["switch"])?;
    upgrade(&cluster, &["finish", "--yes"])?;
    check_ended(&cluster, new_major()?)?;
    settle(&scenario, &cluster, workload)
}
