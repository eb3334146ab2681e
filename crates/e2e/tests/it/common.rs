//! Steps that several tests share.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_e2e::slowness::Slowness;
use quorate_e2e::status::get_within;
use quorate_e2e::workload::Options;
use quorate_e2e::{Builder, Cluster, Scenario, Workload, check, limits, local};
use serde_json::Value;

/// Long beside a debug build's work for a commit, so that the writer's trials favour the overlap.
const SLOW_FLUSH: Duration = Duration::from_millis(10);

/// Starts a cluster whose flushes take time. In memory they take none, so the standbys seldom get
/// WAL before the writer has flushed it, and the writer soon gives the overlapped flush up.
pub(crate) fn start_with_slow_flushes(builder: Builder) -> Result<Cluster> {
    let mut cluster = builder.throttled_disks()?.start()?;
    slow_down_flushes(&mut cluster)?;
    Ok(cluster)
}

/// Slows throttled disks down, and waits until a commit takes the way of the overlapped flush.
pub(crate) fn slow_down_flushes(cluster: &mut Cluster) -> Result<()> {
    const MARK: &str = "an overlapped commit";
    let nodes: Vec<_> = cluster.nodes().iter().map(|node| node.name()).collect();
    cluster.set_slowness(Slowness::flushing_wal(&nodes, SLOW_FLUSH))?;
    let writer = cluster.node(&cluster.wait_writer()?)?.socket_dir();
    let commit = format!("SELECT pg_logical_emit_message(true, 'test', '{MARK}')");
    cluster.wait_until(limits::RECOVER, "a standby's tail has a commit", || {
        local::query(&writer, &commit).ok()?;
        cluster.nodes().iter().find_map(|node| {
            let tail = std::fs::read(node.data_dir().join("pg_wal/quorate-tail")).ok()?;
            String::from_utf8_lossy(&tail).contains(MARK).then_some(())
        })
    })
}

/// A workload that waits for a held login: debug builds hash passwords slowly.
pub(crate) fn patient() -> Options {
    Options { connect_limit: Duration::from_secs(5), ..Options::default() }
}

/// Waits until every client of the workload gets acknowledgements again.
pub(crate) fn flows(cluster: &Cluster, workload: &Workload) -> Result<()> {
    let flowing = workload.wait_acks_since(Instant::now(), cluster.recovery_limit());
    flowing.or_else(|e| cluster.explain(e))
}

/// Waits under load until every node works again, ends the workload, and runs all checks.
pub(crate) fn settle(scenario: &Scenario, cluster: &Cluster, workload: Workload) -> Result<()> {
    cluster.wait_healthy()?;
    flows(cluster, &workload)?;
    let ledger = workload.stop();
    let judgement = check::all(cluster, &ledger).or_else(|e| cluster.explain(e))?;
    scenario.step(format!("{judgement}; failed logins: {}", ledger.failed_logins));
    for (trouble, times) in ledger.troubles() {
        scenario.step(format!("{times} times {trouble}"));
    }
    Ok(())
}

/// The common course: three nodes with slow flushes under load, a failure of the writer, a new
/// writer, a repair, and the former writer as a standby.
pub(crate) fn writer_is_replaced(
    intent: &str,
    fault: impl FnOnce(&mut Cluster, &str) -> Result<()>,
    mend: impl FnOnce(&mut Cluster, &str) -> Result<()>,
) -> Result<()> {
    let scenario = Scenario::new(intent);
    let mut cluster = start_with_slow_flushes(Cluster::of(3))?;
    let workload = cluster.workload(Options { clients: 2, ..patient() }, &[]);
    flows(&cluster, &workload)?;
    let old = cluster.wait_writer()?;
    scenario.step(format!("fault of the writer {old}"));
    let begun = Instant::now();
    fault(&mut cluster, &old)?;
    let new = cluster.wait_other_writer(&old)?;
    scenario.step(format!("{new} writes"));
    flows(&cluster, &workload)?;
    let gap = workload.snapshot().longest_gap(begun, Instant::now());
    scenario.step(format!("longest gap {gap:?}; repairing"));
    mend(&mut cluster, &old)?;
    settle(&scenario, &cluster, workload)
}

/// The data nodes that do not write.
pub(crate) fn standbys(cluster: &Cluster) -> Result<Vec<String>> {
    Ok(cluster.others(&cluster.wait_writer()?))
}

/// For failures that need no repair.
pub(crate) fn nothing(_: &mut Cluster, _: &str) -> Result<()> {
    Ok(())
}

/// A node's answer to an HTTP request.
pub(crate) fn ask(cluster: &Cluster, node: &str, path: &str) -> Option<Value> {
    let web = cluster.node(node).ok()?.web();
    serde_json::from_str(&get_within(web, path, limits::PAGE).ok()?).ok()
}

/// Longest time until a condition becomes an alert, or until an alert ends. One condition must last
/// for 60 s. This time starts again with a new leader, and after each silence of the node.
const ALERT: Duration = Duration::from_secs(240);

/// Alerts at this stage, as `rule/subject`.
fn alerts(cluster: &Cluster, seen_by: &str, stage: &str) -> BTreeSet<String> {
    let told = ask(cluster, seen_by, "/api/alerts").unwrap_or_default();
    let alerts = told["alerts"].as_array().cloned().unwrap_or_default();
    let name = |a: &Value| {
        let word = |key: &str| a[key].as_str().unwrap_or_default().to_owned();
        format!("{}/{}", word("rule"), word("subject"))
    };
    alerts.iter().filter(|a| a["stage"] == stage).map(name).collect()
}

/// Waits until an alert fires, or has ended.
pub(crate) fn wait_alert(cluster: &Cluster, seen_by: &str, alert: &str, fires: bool) -> Result<()> {
    let what = format!("{alert} {}", if fires { "fires" } else { "is over" });
    cluster.wait_until(ALERT, &what, || {
        (alerts(cluster, seen_by, "firing").contains(alert) == fires).then_some(())
    })
}

/// Waits until an alert is pending that would fire only after many minutes, or until it is not
/// pending any more.
pub(crate) fn wait_pending(cluster: &Cluster, alert: &str, pending: bool) -> Result<()> {
    let what = format!("{alert} {}", if pending { "is pending" } else { "is over" });
    cluster.wait_until(limits::RECOVER, &what, || {
        // Only the leader knows pending alerts.
        let leader = cluster.status()?.leader?;
        (alerts(cluster, &leader, "pending").contains(alert) == pending).then_some(())
    })
}

/// Whether tests run all their repetitions and combinations: `cargo xtask test --soak`.
pub(crate) fn is_soak() -> bool {
    std::env::var_os("QUORATE_E2E_SOAK").is_some()
}

/// The findings of a node, as `ID/SUBJECT: SENTENCE`.
pub(crate) fn findings(cluster: &Cluster, node: &str) -> Vec<String> {
    let status = ask(cluster, node, "/api/status").unwrap_or_default();
    let line = |finding: &Value| {
        let [id, subject, sentence] =
            ["id", "subject", "sentence"].map(|field| finding[field].as_str().unwrap_or_default());
        format!("{id}/{subject}: {sentence}")
    };
    status["findings"].as_array().into_iter().flatten().map(line).collect()
}

pub(crate) fn wait_finding(cluster: &Cluster, node: &str, start: &str) -> Result<String> {
    let found = || findings(cluster, node).into_iter().find(|line| line.starts_with(start));
    let found = cluster.wait_until(limits::REJOIN, &format!("{node} finds {start}"), found);
    found.with_context(|| format!("{:#?}", findings(cluster, node)))
}
