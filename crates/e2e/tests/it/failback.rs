//! The writer returns to a node of higher priority, but only if the user asks for that.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_e2e::{Cluster, Scenario, limits};

use crate::common::{flows, patient, settle};

const FAILBACK_AFTER: Duration = Duration::from_secs(3);
/// Long enough for a writer that flaps between two nodes of equal priority to move again.
const WATCH: Duration = FAILBACK_AFTER.saturating_mul(4);

#[test]
#[ignore = "long, 1 min"]
fn the_writer_returns_to_a_preferred_node_once() -> Result<()> {
    let scenario = Scenario::new(
        "the node of the lowest priority writes: status notes that, and with failback_after_ms one \
         switchover moves the writer to a preferred node, where it stays",
    );
    let cluster = Cluster::of(3).start()?;
    let workload = cluster.workload(patient(), &[]);
    flows(&cluster, &workload)?;
    cluster.command_until_done("n1", &["config", "set", "nodes.n3.priority", "1"])?;
    cluster.command_until_done("n1", &["switchover", "--to", "n3"])?;
    cluster.wait_until(limits::REJOIN, "status notes a node of higher priority", || {
        has_note(&cluster).ok()?.then_some(())
    })?;
    let before = cluster.wait_healthy()?;
    ensure!(before.serving() == Some("n3"), "the writer moved unasked: {}", before.line());

    let after_ms = FAILBACK_AFTER.as_millis().to_string();
    cluster.command_until_done("n1", &["config", "set", "failback_after_ms", &after_ms])?;
    let preferred = cluster.wait_other_writer("n3")?;
    scenario.step(format!("{preferred} writes"));
    cluster.wait_healthy()?;
    let returned = Instant::now();
    while returned.elapsed() < WATCH {
        let term = cluster.wait_healthy()?.term;
        ensure!(term == before.term + 1, "the term went from {} to {term}", before.term);
        std::thread::sleep(limits::HEALTH_POLL);
    }
    ensure!(!has_note(&cluster)?, "the note remains while {preferred} writes");
    settle(&scenario, &cluster, workload)
}

fn has_note(cluster: &Cluster) -> Result<bool> {
    let (_, text) = cluster.output("n1", &["status"])?;
    Ok(text.lines().any(|line| line.starts_with("info: ") && line.contains("higher priority")))
}
