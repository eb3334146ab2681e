//! Measures what idle nodes cost: Quorate, and the PostgreSQL that it queries.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::Cluster;
use quorate_e2e::binary::Binary;
use quorate_e2e::cluster::Node;
use quorate_e2e::process::{below, usage};

use crate::Build;
use crate::failover::start;
use crate::table::markdown;

/// Time for the work that follows a cluster's start.
const SETTLE: Duration = Duration::from_secs(10);

/// What a node has used so far.
pub(crate) struct Used {
    pub quorate: Duration,
    pub postgres: Duration,
    resident: u64,
}

/// Prints each node's cost. A cluster of `peer` runs at the same time, so both meet the same host.
pub(crate) fn run(
    build: &Build,
    binary: &Binary,
    peer: Option<&Binary>,
    time: Duration,
) -> Result<()> {
    let mut clusters = vec![("", start(build, binary)?)];
    if let Some(peer) = peer {
        clusters.push(("the peer's ", start(build, peer)?));
    }
    std::thread::sleep(SETTLE);
    let terms = || Vec::from_iter(clusters.iter().map(|(_, cluster)| cluster.term()));
    let read = || clusters.iter().map(|(_, cluster)| used_by(cluster)).collect::<Result<Vec<_>>>();
    let first_terms = terms();
    let before = read()?;
    let began = Instant::now();
    std::thread::sleep(time);
    let after = read()?;
    let time = began.elapsed();
    ensure!(terms() == first_terms, "a cluster changed its writer: repeat this on a quiet host");

    let percent = |used: Duration| format!("{:.2} %", 100.0 * used.div_duration_f64(time));
    let mut rows = Vec::new();
    let mut sums = Vec::new();
    for (((program, cluster), before), after) in clusters.iter().zip(before).zip(after) {
        let writer = cluster.wait_writer()?;
        let mut sum = [Duration::ZERO; 2];
        for ((node, old), new) in cluster.nodes().iter().zip(before).zip(after) {
            let quorate = new.quorate.saturating_sub(old.quorate);
            let postgres = new.postgres.saturating_sub(old.postgres);
            sum = [sum[0] + quorate, sum[1] + postgres];
            let role = if node.name() == writer { "writer" } else { "standby" };
            rows.push(vec![
                format!("{program}{role}"),
                percent(quorate),
                percent(postgres),
                format!("{:.1} MiB", new.resident as f64 / 1024.0 / 1024.0),
            ]);
        }
        sums.push(sum);
    }
    let head = ["idle node", "Quorate, of a core", "PostgreSQL", "Quorate's memory"];
    println!("{}", markdown(&head, &rows));
    if let [this, peer] = sums[..] {
        let [quorate, postgres] = [0, 1].map(|at| this[at].div_duration_f64(peer[at]));
        println!("Of the peer's processor time: Quorate {quorate:.2}, PostgreSQL {postgres:.2}");
    }
    Ok(())
}

pub(crate) fn used_by(cluster: &Cluster) -> Result<Vec<Used>> {
    let of_node = |node: &Node| {
        let own = usage(node.pid().context("the node does not run")?)?;
        // The postmaster inherits the time of each process that ends.
        let servers = below(&node.data_dir()).into_iter().filter_map(|pid| usage(pid).ok());
        let postgres = servers.map(|it| it.cpu + it.reaped).sum();
        Ok(Used { quorate: own.cpu, postgres, resident: own.resident })
    };
    cluster.nodes().iter().map(of_node).collect()
}
