//! Copies and snapshots of a node's machine (rule R18).

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_e2e::{Cluster, Scenario, limits};

use crate::common::{flows, patient, settle, standbys, wait_alert};

/// Long enough for the other nodes to see several ticks.
const TICKS: Duration = Duration::from_secs(3);

/// Copies a stopped node's directory.
fn snapshot(cluster: &Cluster, name: &str) -> Result<PathBuf> {
    let copy = cluster.guest_dir("copy");
    ensure!(
        Command::new("cp").arg("-a").arg(cluster.node(name)?.dir()).arg(&copy).status()?.success()
    );
    Ok(copy)
}

fn swap(a: &Path, b: &Path) -> Result<()> {
    let between = b.with_extension("swap");
    for (from, to) in [(a, &*between), (b, a), (&between, b)] {
        std::fs::rename(from, to)?;
    }
    Ok(())
}

/// Starts a node, and waits until it has ended because its disk is behind.
fn is_refused(cluster: &mut Cluster, name: &str) -> Result<()> {
    let refusals = |cluster: &Cluster| {
        cluster.node(name).map_or(0, |node| node.log().matches("must not run as").count())
    };
    let before = refusals(cluster);
    cluster.restart(name)?;
    cluster.wait_until(limits::RECOVER, "the node ends", || {
        (refusals(cluster) > before).then_some(())
    })?;
    cluster.kill_quorate(name)
}

#[test]
fn a_machine_may_move_but_its_original_cannot_return() -> Result<()> {
    let scenario = Scenario::new(
        "a standby's disk is copied and the copy runs: the original is refused for good, and the \
         copy still works",
    );
    let mut cluster = Cluster::of(3).start()?;
    let workload = cluster.workload(patient(), &[]);
    let (writer, moved) = (cluster.wait_writer()?, standbys(&cluster)?.remove(0));
    cluster.stop_quorate(&moved)?;
    let (dir, other) = (cluster.node(&moved)?.dir().to_owned(), snapshot(&cluster, &moved)?);
    swap(&dir, &other)?;
    cluster.restart(&moved)?;
    cluster.wait_healthy()?;
    flows(&cluster, &workload)?;
    scenario.step("the copy follows the writer");

    cluster.stop_quorate(&moved)?;
    swap(&dir, &other)?;
    is_refused(&mut cluster, &moved)?;
    wait_alert(&cluster, &writer, &format!("node-copied/{moved}"), true)?;
    cluster.cut_off(&moved);
    is_refused(&mut cluster, &moved)?;
    cluster.heal();
    scenario.step("the original is refused, also when no peer answers");

    swap(&dir, &other)?;
    cluster.restart(&moved)?;
    cluster.wait_healthy()?;
    settle(&scenario, &cluster, workload)
}

#[test]
#[ignore = "long"]
fn a_snapshot_of_the_only_confirming_standby_elects_no_writer() -> Result<()> {
    let scenario = Scenario::new(
        "only one standby confirms commits; the writer is lost and that standby goes back to a \
         snapshot: no writer is elected without the commits",
    );
    let mut cluster = Cluster::of(3).start()?;
    let writer = cluster.wait_writer()?;
    let workload = cluster.workload(patient(), &[&writer]);
    let [rolled_back, lagging] = [0, 1].map(|at| cluster.others(&writer).remove(at));
    cluster.stop_quorate(&rolled_back)?;
    let old = snapshot(&cluster, &rolled_back)?;
    cluster.restart(&rolled_back)?;
    cluster.wait_healthy()?;
    cluster.cut_one_way(&writer, &lagging)?;
    cluster.cut_one_way(&lagging, &writer)?;
    flows(&cluster, &workload)?;
    std::thread::sleep(TICKS);

    let term = cluster.term();
    cluster.kill_quorate(&writer)?;
    cluster.kill_quorate(&rolled_back)?;
    swap(cluster.node(&rolled_back)?.dir(), &old)?;
    is_refused(&mut cluster, &rolled_back)?;
    cluster.heal();
    cluster.restart(&writer)?;
    let through = cluster.wait_writer_after(term)?;
    cluster.restart(&rolled_back)?;
    cluster.replace(&rolled_back, &through)?;
    cluster.wait_healthy_within(limits::REJOIN)?;
    scenario.step("the node has joined again under its name");
    settle(&scenario, &cluster, workload)
}
