//! Hosts that are only half alive: their gateways send clients on, and findings name the cause.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::cable::Affected;
use quorate_e2e::cluster::FileSystem;
use quorate_e2e::wire::Session;
use quorate_e2e::{Cluster, Scenario, limits, needs, process, sandbox};
use rustix::process::{Pid, Signal};

use crate::common::{ask, findings, flows, patient, settle, standbys, wait_finding};

/// Longer than the alert `no-majority` waits.
const ALERT_HOLD: Duration = Duration::from_secs(12);

fn check_no_finding(cluster: &Cluster, node: &str, ids: &[&str]) -> Result<()> {
    let all = findings(cluster, node);
    let is_wrong = |line: &String| ids.iter().any(|id| line.starts_with(&format!("{id}/")));
    ensure!(!all.iter().any(is_wrong), "{node} blames a wrong cause: {all:#?}");
    Ok(())
}

/// Causes a fault, and returns how long `node` kept an idle client after it.
fn sends_clients_on(
    cluster: &Cluster,
    node: &str,
    fault: impl FnOnce() -> Result<()>,
) -> Result<Duration> {
    let gateway = cluster.node(node)?.gateway();
    let mut idle = Session::within(gateway, cluster.login(), &[], limits::RECOVER)?;
    idle.simple("SELECT 1")?.ok()?;
    fault()?;
    let began = Instant::now();
    let told = idle.until(&['E']).or_else(|e| cluster.explain(e))?;
    let took = began.elapsed();
    let (code, message) = told.error().context("an error")?;
    ensure!(code == "57P01" && message.contains("cut off"), "{code} {message}");
    ensure!(!cluster.node(node)?.is_ready(), "{node} sends clients on, but says ready");
    Ok(took)
}

fn wait_ready(cluster: &Cluster, node: &str) -> Result<()> {
    let gateway = cluster.node(node)?;
    let what = format!("{node} is ready");
    cluster.wait_until(limits::RECOVER, &what, || gateway.is_ready().then_some(()))?;
    cluster.check_ready_nodes_serve()
}

#[test]
#[ignore = "xfs"]
fn a_writer_with_a_dead_disk_sends_its_clients_on_and_names_the_disk() -> Result<()> {
    let scenario = Scenario::new(
        "the writer's disk fails while its host stays up: another node writes, the gateway sends \
         its clients on, and no node blames the majority",
    );
    needs::xfs()?;
    let mut cluster = Cluster::of(3).images(FileSystem::Xfs).start()?;
    let workload = cluster.workload(patient(), &[]);
    flows(&cluster, &workload)?;
    let old = cluster.wait_writer()?;
    let took = sends_clients_on(&cluster, &old, || cluster.kill_disk(&old))?;
    scenario.step(format!("{old} sent its clients on after {took:?}"));
    let quiet_until = Instant::now() + ALERT_HOLD;
    let new = cluster.wait_other_writer(&old)?;
    flows(&cluster, &workload)?;
    for node in [&new, &old] {
        scenario.step(wait_finding(&cluster, node, &format!("disk-failed/{old}"))?);
        scenario.step(wait_finding(&cluster, node, &format!("gateway-closed/{old}"))?);
    }
    cluster.check_ready_nodes_serve()?;
    std::thread::sleep(quiet_until.saturating_duration_since(Instant::now()));
    check_no_finding(&cluster, &old, &["no-majority", "no-coordinator", "writer-down", "clock"])?;
    let alerts = ask(&cluster, &old, "/api/status").context("no status")?["alerts"].to_string();
    ensure!(!alerts.contains("no-majority"), "{alerts}");
    cluster.host_gone(&old)?;
    cluster.restart(&old)?;
    settle(&scenario, &cluster, workload)
}

#[test]
fn a_gateway_without_its_way_to_the_writer_sends_its_clients_on() -> Result<()> {
    let scenario = Scenario::new(
        "a standby loses its link to the writer, then only its new SQL connections, then only \
         consensus before a switchover: each time its gateway fails /ready until the repair",
    );
    let cluster = Cluster::of(3).start()?;
    let writer = cluster.wait_writer()?;
    let others = cluster.others(&writer);
    let (far, near) = (&others[0], &others[1]);
    let took = sends_clients_on(&cluster, far, || {
        cluster.partition(&format!("{writer} {near} | {near} {far}"));
        Ok(())
    })?;
    scenario.step(format!("one link: {took:?}"));
    scenario.step(wait_finding(&cluster, near, &format!("gateway-closed/{far}"))?);
    cluster.check_ready_nodes_serve()?;
    cluster.heal();
    cluster.wait_healthy()?;
    wait_ready(&cluster, far)?;

    let alone = format!("{far} | {writer} {near}");
    let gateway = cluster.node(far)?.gateway();
    let took = sends_clients_on(&cluster, far, || {
        // These logins leave a stream for lookups, and a spare one on each thread. So the last one
        // dials nothing, and only its lookup shows the fault.
        let log_in = |user: String| {
            let stranger = quorate_e2e::workload::Login { user, ..cluster.login().clone() };
            drop(Session::within(gateway, &stranger, &[], limits::STATUS));
        };
        (0..8).for_each(|number| log_in(format!("x{number}")));
        cluster.partition_for(&alone, &Affected::Only(["sql"].into()));
        log_in("x".to_owned());
        Ok(())
    })?;
    scenario.step(format!("no new connections: {took:?}"));
    cluster.heal();
    wait_ready(&cluster, far)?;

    let writer = cluster.wait_writer()?;
    let others = cluster.others(&writer);
    let (far, near) = (&others[0], &others[1]);
    let took = sends_clients_on(&cluster, far, || {
        let sides = format!("{far} | {writer} {near}");
        cluster.partition_for(&sides, &Affected::Only(["consensus"].into()));
        wait_finding(&cluster, near, &format!("consensus-behind/{far}"))?;
        cluster.command_until_done(&writer, &["switchover", "--to", near]).map(drop)
    })?;
    scenario.step(format!("no consensus: {took:?}"));
    cluster.heal();
    wait_ready(&cluster, far)
}

#[test]
#[ignore = "long"]
fn no_node_is_ready_once_clients_are_held_in_vain() -> Result<()> {
    let _scenario = Scenario::new(
        "the writer is lost while automation is paused: /ready fails when gateways stop holding \
         clients, and passes again with the next writer",
    );
    let mut cluster = Cluster::of(3).start()?;
    let (writer, others) = (cluster.wait_writer()?, standbys(&cluster)?);
    cluster.command(&writer, &["pause"])?;
    cluster.host_gone(&writer)?;
    cluster.check_ready_nodes_serve()?;
    ensure!(cluster.nodes_up().all(|node| !node.is_ready()), "a node is ready without a writer");
    cluster.command_until_done(&others[0], &["resume"])?;
    others.iter().try_for_each(|node| wait_ready(&cluster, node))
}

#[test]
#[ignore = "namespaces"]
fn findings_name_lost_packets() -> Result<()> {
    sandbox::test("half_dead::findings_name_lost_packets", || {
        let scenario = Scenario::new(
            "a standby's network loses all large packets, and then a fifth of all: findings \
             name each cause, and no clock",
        );
        let cluster = Cluster::of(3).start()?;
        let writer = cluster.wait_writer()?;
        let standby = cluster.others(&writer).swap_remove(0);
        check_no_finding(&cluster, &writer, &["packet-loss", "large-packets-lost"])?;
        let hole = || cluster.lose_large_packets(&standby, 1400);
        let took = sends_clients_on(&cluster, &standby, hole)?;
        scenario.step(format!("{standby} sent its clients on after {took:?}"));
        for node in [&writer, &standby] {
            scenario.step(wait_finding(&cluster, node, "large-packets-lost/")?);
            check_no_finding(&cluster, node, &["clock", "packet-loss"])?;
        }
        let status = ask(&cluster, &standby, "/api/status").context("no status")?;
        let own = &status["nodes"][&standby];
        ensure!(own["lag"].is_null() && own["status"]["doing"] == "detached", "{own:#}");
        cluster.pass_packets()?;
        cluster.wait_healthy()?;
        wait_ready(&cluster, &standby)?;

        cluster.lose_packets(&standby, 20)?;
        scenario.step(wait_finding(&cluster, &writer, "packet-loss/")?);
        check_no_finding(&cluster, &writer, &["clock", "large-packets-lost"])
    })
}

#[test]
#[ignore = "mounts"]
fn findings_name_missing_inodes_and_a_slow_disk() -> Result<()> {
    let scenario = Scenario::new("a single node runs out of inodes, and its flushes hang");
    needs::mounts()?;
    let cluster = Cluster::of(1).disks(1000).start()?;
    check_no_finding(&cluster, "n1", &["disk", "disk-slow"])?;
    cluster.stall_disk("n1")?;
    scenario.step(wait_finding(&cluster, "n1", "disk-slow/n1")?);
    cluster.release_disk("n1")?;
    ensure!(cluster.term() == 1, "a single node gave up its term");
    cluster.use_up_inodes("n1")?;
    let finding = wait_finding(&cluster, "n1", "disk/n1")?;
    ensure!(finding.contains("inodes are free"), "{finding}");
    scenario.step(finding);
    Ok(())
}

/// Freezes the server processes that answer Quorate's own queries. Clients are still served.
///
/// Quorate opens a further session when its others are busy, so each look must call this again.
fn silence_server(cluster: &Cluster, node: &str) -> Option<Vec<Pid>> {
    let mut own = process::below(&cluster.node(node).ok()?.data_dir());
    own.retain(|pid| process::title(*pid).contains("quorate postgres [local]"));
    process::signal_all(&own, Signal::STOP);
    Some(own)
}

/// Runs alone, because no standby is sound while other tests overload the host.
#[test]
#[ignore = "long, alone"]
fn a_silent_server_that_makes_progress_yields_only_to_a_sound_standby() -> Result<()> {
    let scenario = Scenario::new(
        "PostgreSQL serves its clients, but does not answer Quorate: a single node keeps it, and \
         a writer with standbys resigns",
    );
    let mut cluster = Cluster::of(3).later(2).start()?;
    // Uses a little processor time, well within each pause that would count as a hang.
    let work = "DO $$ BEGIN LOOP PERFORM count(*) FROM generate_series(1, 100000); \
                PERFORM pg_sleep(0.4); END LOOP; END $$";
    let (gateway, login) = (cluster.node("n1")?.gateway(), cluster.login().clone());
    std::thread::spawn(move || {
        Session::within(gateway, &login, &[], limits::COMMAND)?.simple(work)
    });
    let workload = cluster.workload(patient(), &["n1"]);
    flows(&cluster, &workload)?;
    let what = "Quorate has had no answer for 7 s";
    let frozen = cluster.wait_until(limits::RECOVER, what, || {
        let frozen = silence_server(&cluster, "n1")?;
        let status = ask(&cluster, "n1", "/api/status")?;
        let silence = status["nodes"]["n1"]["status"]["symptoms"]["slow_answer_ms"].as_u64()?;
        (silence >= 7000).then_some(frozen)
    })?;
    flows(&cluster, &workload)?;
    process::signal_all(&frozen, Signal::CONT);
    ensure!(cluster.term() == 1, "a single node killed its server\n{}", cluster.portrait());
    cluster.join("n2")?;
    cluster.join("n3")?;
    cluster.wait_healthy()?;
    let writer = cluster.wait_writer()?;
    let began = Instant::now();
    cluster.wait_until(limits::RECOVER, "the silent writer has lost its term", || {
        silence_server(&cluster, &writer)?;
        (cluster.term() > 1).then_some(())
    })?;
    let new = cluster.wait_other_writer(&writer)?;
    scenario.step(format!("{new} writes after {:?}", began.elapsed()));
    settle(&scenario, &cluster, workload)
}

/// Starves all nodes under load, and checks that the writer keeps its term and its server.
fn overload_changes_nothing(nodes: usize) -> Result<()> {
    let scenario = Scenario::new("all hosts lack processor time: no node kills its PostgreSQL");
    let cluster = Cluster::of(nodes).start()?;
    let workload = cluster.workload(patient(), &[]);
    flows(&cluster, &workload)?;
    let postmasters = || {
        let all = cluster.nodes().iter();
        all.map(|node| process::postmaster(&node.data_dir()).ok()).collect::<Vec<_>>()
    };
    let names: Vec<_> = cluster.nodes().iter().map(|node| node.name().to_owned()).collect();
    let (before, term) = (postmasters(), cluster.term());
    let began = Instant::now();
    let starvation = cluster.starve(&names, limits::STARVING_LOOPS)?;
    let finding = wait_finding(&cluster, "n1", "host-overloaded/")?;
    scenario.step(finding);
    std::thread::sleep(Duration::from_secs(15));
    drop(starvation);
    let gap = workload.snapshot().longest_gap(began, Instant::now());
    scenario.step(format!("longest gap {gap:?}"));
    let after = cluster.wait_healthy()?;
    let is_same = after.term == term && postmasters() == before;
    ensure!(is_same, "term {term} became {}\n{}", after.term, cluster.portrait());
    settle(&scenario, &cluster, workload)
}

#[test]
#[ignore = "long, alone, 1 min"]
fn a_starved_node_keeps_its_server() -> Result<()> {
    overload_changes_nothing(1)
}

#[test]
#[ignore = "long, alone, 1 min"]
fn starved_nodes_keep_their_writer() -> Result<()> {
    overload_changes_nothing(3)
}
