//! Distant nodes and slow disks make a failover slow, never impossible. All settings are defaults.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::slowness::{FLUSH_MAX, ROUND_TRIP_MAX, Slowness};
use quorate_e2e::status::get_within;
use quorate_e2e::workload::Options;
use quorate_e2e::{Cluster, Scenario, Workload, check, limits, local};

use crate::backups::write;
use crate::common::{findings, flows, settle};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// Two restarted nodes need one vote, and each attempt takes about a second.
const COORDINATOR_ELECTION: Duration = Duration::from_secs(10);
/// Longer than the writer's lease.
const TOO_FAR: Duration = Duration::from_millis(1600);
/// Most of a WAL segment's 4 MiB, with room for the records of a switchover.
const SEGMENT_FILL: u64 = 3_200_000;
/// Room for the heartbeats, handshakes and new WAL of a switchover.
const SWITCHOVER_BYTES_MAX: u64 = 2_000_000;

#[test]
fn nodes_170_ms_apart_fail_over() -> Result<()> {
    fail_over_at(Duration::from_millis(170))
}

#[test]
#[ignore = "long"]
fn nodes_300_ms_apart_fail_over() -> Result<()> {
    fail_over_at(ROUND_TRIP_MAX)
}

fn fail_over_at(round_trip: Duration) -> Result<()> {
    let scenario = Scenario::new("the writer's host is lost, and two distant nodes replace it");
    let mut cluster = Cluster::of(3).start()?;
    cluster.set_slowness(Slowness::apart(&NODES, round_trip))?;
    lose_writer(&scenario, &mut cluster)
}

#[test]
#[ignore = "long, 1 min"]
fn nodes_with_flushes_of_a_second_fail_over() -> Result<()> {
    let scenario = Scenario::new(
        "each of Quorate's flushes takes a second; the coordinator restarts, and then the writer's \
         host is lost: the others replace it",
    );
    let mut cluster = Cluster::of(3).throttled_disks()?.start()?;
    let coordinator = coordinator(&cluster)?;
    cluster.set_slowness(Slowness::flushing(&NODES, FLUSH_MAX))?;
    cluster.kill_quorate(&coordinator)?;
    cluster.restart(&coordinator)?;
    cluster.wait_until(limits::RECOVER, "the former coordinator knows the present one", || {
        cluster.status_of(&coordinator).ok()?.leader
    })?;
    cluster.wait_healthy()?;
    lose_writer(&scenario, &mut cluster)
}

#[test]
#[ignore = "long, 1 min"]
fn two_restarted_nodes_60_ms_apart_elect() -> Result<()> {
    let scenario = Scenario::new(
        "all hosts lose their power, and two return without the coordinator: they elect one, \
         although each vote first needs a new connection",
    );
    let mut cluster = Cluster::of(3).start()?;
    let workload = waiting_client(&cluster, &[]);
    flows(&cluster, &workload)?;
    // A deadline may cut the dialling short only within a few milliseconds, which load shifts.
    for round_trip in [55, 60, 65].map(Duration::from_millis) {
        let absent = coordinator(&cluster)?;
        cluster.power_loss()?;
        cluster.set_slowness(Slowness::apart(&NODES, round_trip))?;
        cluster.others(&absent).iter().try_for_each(|node| cluster.restart(node))?;
        cluster.wait_until(COORDINATOR_ELECTION, "the two nodes have a coordinator", || {
            cluster.status()?.leader.filter(|it| *it != absent)
        })?;
        flows(&cluster, &workload)?;
        scenario.step(format!("two nodes take writes at {round_trip:?}"));
        cluster.set_slowness(Slowness::default())?;
        cluster.restart(&absent)?;
    }
    settle(&scenario, &cluster, workload)
}

#[test]
#[ignore = "long"]
fn status_names_a_line_that_is_too_slow() -> Result<()> {
    let _scenario = Scenario::new(
        "the round trip exceeds the lease: a finding names it, and no standby can take over until \
         the line is quick again",
    );
    let mut cluster = Cluster::of(3).start()?;
    let writer = cluster.wait_writer()?;
    let has_finding =
        |cluster: &Cluster| findings(cluster, &writer).iter().any(|it| it.contains("round trip"));
    // A finding may say that "no standby can take over".
    let promises =
        |text: &str| NODES.iter().any(|it| text.contains(&format!("{it} can take over")));
    cluster.set_slowness(Slowness::apart(&NODES, TOO_FAR))?;
    cluster.wait_until(limits::RECOVER, "status names the round trip, and no successor", || {
        let (_, text) = cluster.output(&writer, &["status"]).ok()?;
        (has_finding(&cluster) && text.contains("round trip") && !promises(&text)).then_some(())
    })?;
    cluster.set_slowness(Slowness::default())?;
    cluster.wait_until(limits::REJOIN, "the finding ends, and a standby can take over", || {
        let (_, text) = cluster.output(&writer, &["status"]).ok()?;
        (!has_finding(&cluster) && promises(&text)).then_some(())
    })
}

#[test]
#[ignore = "long"]
fn raft_timeouts_show_in_the_log_and_the_metrics() -> Result<()> {
    let _scenario = Scenario::new("a peer is silent: the coordinator counts and logs its timeouts");
    let cluster = Cluster::of(3).start()?;
    let writer = cluster.wait_writer()?;
    let coordinator = cluster.wait_until(limits::RECOVER, "a standby coordinates", || {
        cluster.status()?.leader.filter(|it| *it != writer)
    })?;
    let silent = cluster.others(&writer).into_iter().find(|it| *it != coordinator);
    let node = cluster.node(&coordinator)?;
    let timeouts = || -> Result<f64> {
        let metrics = get_within(node.web(), "/metrics", limits::PAGE)?;
        let series = metrics.lines().filter(|it| it.starts_with("quorate_raft_timeouts_total"));
        Ok(series.filter_map(|it| it.rsplit(' ').next()?.parse::<f64>().ok()).sum())
    };
    let before = timeouts()?;
    cluster.cut_off(&silent.context("there is no third node")?);
    cluster.wait_until(limits::RECOVER, "the coordinator counts a timeout", || {
        timeouts().ok().filter(|now| *now > before)
    })?;
    cluster.wait_until(limits::RECOVER, "the coordinator logs a timeout", || {
        node.log().find("Raft request timed out").map(drop)
    })
}

#[test]
#[ignore = "long"]
fn standbys_do_not_fetch_the_beginning_of_a_segment_again() -> Result<()> {
    let scenario = Scenario::new(
        "a timeline begins late in a WAL segment: the standbys receive only its new part, hold the \
         same rows, and can each become the writer",
    );
    let cluster = Cluster::of(3).start()?;
    write(&cluster, "CREATE TABLE filler (v text); GRANT SELECT ON filler TO PUBLIC")?;
    for (next, rows) in [("n2", "1"), ("n3", "2"), ("n1", "3")] {
        fill_segment(&cluster)?;
        let before = cluster.bytes_between_nodes();
        cluster.command_until_done(next, &["switchover", "--to", next])?;
        write(&cluster, "INSERT INTO filler VALUES ('later')")?;
        check::copies_equal(&cluster)?;
        let sent = cluster.bytes_between_nodes() - before;
        scenario.step(format!("the switchover to {next} took {sent} bytes"));
        ensure!(sent < SWITCHOVER_BYTES_MAX, "the nodes sent each other {sent} bytes");
        ensure!(cluster.wait_writer()? == next, "{next} does not write");
        let count = "SELECT count(*) FROM filler WHERE v = 'later'";
        let found = local::one(&cluster.node(next)?.socket_dir(), count)?;
        ensure!(found == rows, "{next} has {found} new rows, not {rows}");
    }
    cluster.check_logs()
}

/// Fills a segment with a message, because the new writer's ANALYZE would log the pages of rows.
fn fill_segment(cluster: &Cluster) -> Result<()> {
    write(cluster, "SELECT pg_switch_wal()")?;
    let message = format!("SELECT pg_logical_emit_message(true, '', repeat('x', {SEGMENT_FILL}))");
    write(cluster, &format!("INSERT INTO filler VALUES ('earlier'); {message}"))?;
    check::copies_equal(cluster)?;
    let home = cluster.node(&cluster.wait_writer()?)?.socket_dir();
    let offset = "SELECT file_offset FROM pg_walfile_name_offset(pg_current_wal_lsn())";
    let filled: u64 = local::one(&home, offset)?.parse()?;
    ensure!(filled >= SEGMENT_FILL, "the segment has only {filled} bytes");
    Ok(())
}

/// Loses the writer's host for good. Writes must resume while the slowness lasts.
fn lose_writer(scenario: &Scenario, cluster: &mut Cluster) -> Result<()> {
    let writer = cluster.wait_writer()?;
    let workload = waiting_client(cluster, &[&cluster.others(&writer)[0]]);
    flows(cluster, &workload)?;
    let lost = Instant::now();
    cluster.host_gone(&writer)?;
    flows(cluster, &workload)?;
    scenario.step(format!("writes resumed {:.1?} after the loss of {writer}", lost.elapsed()));
    settle(scenario, cluster, workload)
}

/// A client that outwaits slow logins and commits.
fn waiting_client(cluster: &Cluster, gateways: &[&str]) -> Workload {
    let limit = limits::ANSWER;
    let options = Options { connect_limit: limit, statement_limit: limit, ..Options::default() };
    cluster.workload(options, gateways)
}

fn coordinator(cluster: &Cluster) -> Result<String> {
    cluster.wait_healthy()?.leader.context("there is no coordinator")
}
