//! `quorate start`: the same command on every host creates, joins, resumes and replaces.

mod from_git;
mod hosts;
mod origins;

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hosts::{Hosts, NAMES};
use quorate_e2e::ledger::{Ledger, Outcome};
use quorate_e2e::workload::{self, Login, Options, TABLE, sql_through};
use quorate_e2e::{Scenario, Workload, limits};

use crate::common::patient;
use crate::probes::passing;

/// Rows that one workload can write.
const IDS: i64 = 1_000_000;
/// Longer than the silence after which a node can be replaced.
const PAST_REPLACEMENT: Duration = Duration::from_secs(7);

#[test]
fn empty_peers_form_one_cluster_only_when_all_agree() -> Result<()> {
    let scenario = Scenario::new(
        "two of three empty nodes create nothing, a wrong secret changes nothing, and all three \
         form one cluster with the first document",
    );
    let mut hosts = Hosts::on_loopback()?;
    hosts.start(1)?;
    hosts.start(0)?;
    let missing = format!("missing: {} (Connection refused", hosts.link(2));
    for host in [0, 1] {
        hosts.wait_log(host, &missing)?;
        ensure!(passing(hosts.web(host))? == "live", "a waiting node passes more than /live");
    }
    hosts.expect_wrong_secret(2)?;
    ensure!((0..3).all(|host| hosts.is_untouched(host)), "a directory was changed");
    scenario.step("nothing was created");

    hosts.start(2)?;
    hosts.wait_until("a gateway is ready", |h| passing(h.web(0)).ok().filter(|p| p != "live"))?;
    let nodes = hosts.status(0)?["nodes"].as_object().map_or(0, serde_json::Map::len);
    ensure!(nodes == 3, "the gateway opened with {nodes} nodes");
    let cluster = hosts.wait_whole()?;
    scenario.step(format!("cluster {cluster} is whole"));
    ensure!(hosts.sql(1, "SHOW work_mem")? == ["5MB"], "the first document is not in force");

    hosts.kill(2)?;
    hosts.start(2)?;
    ensure!(hosts.wait_whole()? == cluster, "n3 resumed in another cluster");
    ensure!(hosts.count_in_logs("joined the cluster") == 2, "n3 joined again");
    hosts.wipe(2)?;
    hosts.expect_wrong_secret(2)?;
    hosts.check_logs(1)
}

#[test]
#[ignore = "long"]
fn only_the_founder_needs_the_first_document() -> Result<()> {
    let _scenario = Scenario::new(
        "a first document that names a region ends the node that would create the cluster, and \
         no node that joins",
    );
    let mut hosts = Hosts::on_loopback()?;
    hosts.write("later.toml", "[regions]\nname = 'us'\ndatabase = 'a'\npeers = ['eu']\n")?;
    let later = [("QUORATE_DOCUMENT", "../later.toml")];
    (0..3).try_for_each(|host| hosts.start_with(host, &later))?;
    ensure!(hosts.wait_ended(0)? == Some(1) && hosts.is_untouched(0), "n1 has used the document");
    hosts.wait_log(0, "quorate: --document: a first cluster document can name no other region")?;
    hosts.start(0)?;
    hosts.wait_whole()?;
    hosts.check_logs(1)
}

#[test]
#[ignore = "long"]
fn no_second_cluster_follows_a_lone_founder_or_a_silent_member() -> Result<()> {
    let scenario = Scenario::new(
        "a founder that nobody has joined accepts no client, so the peers may begin again if it is \
         wiped; later, neither a namesake nor two wiped nodes displace what exists",
    );
    let mut hosts = Hosts::on_loopback()?;
    // The founder cannot reach these two at their advertised address, so it does not admit them.
    for host in [1, 2] {
        hosts.start_with(host, &[("QUORATE_ADVERTISE", &hosts.unused_ip().to_string())])?;
    }
    hosts.start(0)?;
    hosts.wait_log(1, "the cluster cannot reach this node")?;
    hosts.wait_until("n1 has promoted", |h| {
        h.status(0).ok().filter(|status| status["phase"] == "serving")
    })?;
    ensure!(passing(hosts.web(0))? == "live", "the lone founder passes more than /live");
    let refusal = format!("{:?}", hosts.sql(0, "SELECT 1").err().context("it served a client")?);
    ensure!(refusal.contains("opens when all its peers have joined"), "{refusal}");
    scenario.step("the lone founder rejects clients, also after a restart");
    hosts.kill(0)?;
    hosts.start(0)?;
    hosts.wait_until("n1 runs again", |h| h.status(0).ok())?;
    ensure!(passing(hosts.web(0))? == "live", "a restart opened the gateway");

    hosts.wipe(0)?;
    for host in [1, 2] {
        hosts.kill(host)?;
        hosts.start(host)?;
    }
    hosts.start(0)?;
    let cluster = hosts.wait_whole()?;

    scenario.step("a second host claims the name of a running node");
    hosts.wipe(2)?;
    hosts.start_with(2, &[("QUORATE_NAME", "n2")])?;
    hosts.wait_log(2, "the cluster has a node n2, which must be silent")?;
    // No condition shows that something will not happen.
    std::thread::sleep(PAST_REPLACEMENT);
    ensure!(hosts.is_untouched(2) && hosts.count_in_logs("former n2") == 0, "n2 was replaced");

    scenario.step("two nodes are wiped, and the last one is silent");
    (0..3).try_for_each(|host| hosts.kill(host))?;
    hosts.wipe(0)?;
    [0, 2].into_iter().try_for_each(|host| hosts.start(host))?;
    hosts.wait_log(0, &format!("missing: {} (Connection refused", hosts.link(1)))?;
    hosts.start(1)?;
    hosts.wait_log(0, "the cluster has no majority")?;
    ensure!(hosts.is_untouched(0) && hosts.is_untouched(2), "a second cluster was created");
    ensure!(hosts.status(1)?["cluster_id"] == cluster.as_str(), "n2 left its cluster");
    hosts.check_logs(2)
}

#[test]
#[ignore = "long, namespaces, 1 min"]
fn each_node_is_wiped_under_load_and_returns_at_a_new_address() -> Result<()> {
    let scenario = Scenario::new(
        "three hosts in namespaces run the same command as process 1 and without root; each \
         loses its directory and its address under load, and no acknowledged row is lost",
    );
    let mut hosts = Hosts::in_namespaces()?;
    (0..3).rev().try_for_each(|host| hosts.start(host))?;
    hosts.wait_log(0, "the resolver has no address")?;
    ensure!(hosts.terminate(0)? == Some(0), "a waiting node did not stop cleanly");
    hosts.start(0)?;
    hosts.publish_names()?;
    let cluster = hosts.wait_whole()?;
    workload::prepare(&hosts::login(), hosts.gateway(0).addr)?;
    scenario.step(format!("the names resolve, and cluster {cluster} is whole"));
    let mut ledger = Ledger::default();
    for (host, name) in NAMES.into_iter().enumerate() {
        let others = (0..3).filter(|other| *other != host).map(|other| hosts.gateway(other));
        let options = Options { clients: 2, ..patient() };
        let load = Workload::start(options, hosts::login(), others.collect(), host as i64 * IDS);
        load.wait_acks_since(Instant::now(), limits::RECOVER)?;
        let writer = hosts.status(host)?["writer"].clone();
        hosts.wipe(host)?;
        hosts.move_host(host)?;
        hosts.start(host)?;
        ensure!(hosts.wait_whole()? == cluster, "a second cluster appeared");
        load.wait_acks_since(Instant::now(), limits::RECOVER)?;
        scenario.step(format!("{name} is back at {}; the writer was {writer}", hosts.link(host)));
        ledger.attempts.extend(load.stop().attempts);
    }
    check_rows(&scenario, &hosts, 2, &ledger)?;
    let config = quorate_e2e::status::get_within(hosts.web(0), "/api/config", limits::PAGE)?;
    let config: Vec<serde_json::Value> = serde_json::from_str(&config)?;
    let document = &config.last().context("no document")?["document"];
    ensure!(document["nodes"]["n3"]["priority"] == 7, "n3 lost its entry: {document}");

    hosts.expect_orphan_reaped(0)?;
    let writer = hosts.status(0)?["writer"].clone();
    let writer = NAMES.iter().position(|name| writer == *name).context("no writer")?;
    ensure!(hosts.terminate(writer)? == Some(0), "the writer did not stop cleanly");
    hosts.move_host(writer)?;
    hosts.start(writer)?;
    ensure!(hosts.wait_whole()? == cluster, "the former writer did not resume");
    sql_through(&hosts::login(), hosts.gateway(writer).addr, "CREATE TABLE resumed ()")?;
    ensure!(hosts.count_in_logs("joined the cluster") == 5, "a node with data joined again");
    hosts.check_logs(1)
}

#[test]
#[ignore = "long, balancers, namespaces"]
fn clients_of_one_address_write_again_after_its_host_is_lost() -> Result<()> {
    let scenario = Scenario::new(
        "the examples for keepalived and HAProxy lead clients to another gateway when the host \
         with the virtual IP and the writer is lost",
    );
    let installed = |program| Command::new(program).arg("-v").output().is_ok();
    ensure!(
        installed("haproxy") && installed("keepalived"),
        "this test needs `balancers`: install HAProxy and keepalived"
    );
    let mut hosts = Hosts::in_namespaces()?;
    hosts.publish_names()?;
    (0..3).try_for_each(|host| hosts.start(host))?;
    hosts.wait_whole()?;
    workload::prepare(&hosts::login(), hosts.gateway(0).addr)?;
    let doors = hosts.start_balancers()?;
    let proxy = doors[1].addr;
    let loads: Vec<_> = (0..)
        .zip(doors)
        .map(|(i, door)| Workload::start(Options::default(), hosts::login(), vec![door], i * IDS))
        .collect();
    let flow = |since| loads.iter().try_for_each(|l| l.wait_acks_since(since, limits::RECOVER));
    let holder = hosts.wait_until("one host has the virtual IP", Hosts::virtual_ip_holder)?;
    hosts.make_writer(holder)?;
    flow(Instant::now())?;
    let console = Login { database: "quorate".to_owned(), ..hosts::login() };
    let clients = format!("{:?}", sql_through(&console, proxy, "SHOW CLIENTS")?);
    let [own, proxys] = [hosts.own_ip().into(), proxy.ip()].map(|ip| format!("\"{ip}"));
    let names =
        |ip: &str| clients.contains(&format!("{ip}\"")) || clients.contains(&format!("{ip}:"));
    ensure!(names(&own) && !names(&proxys), "the gateway does not see the client: {clients}");
    hosts.unplug(holder)?;
    let lost = Instant::now();
    flow(lost)?;
    let mut ledger = Ledger::default();
    for attempts in loads.into_iter().map(|load| load.stop().attempts) {
        let again = attempts.iter().find(|a| a.begun > lost && a.outcome == Outcome::Acked);
        let again = again.context("no write after the loss")?;
        scenario.step(format!("{}: writes again after {:.1?}", again.gateway, again.ended - lost));
        ledger.attempts.extend(attempts);
    }
    check_rows(&scenario, &hosts, (holder + 1) % 3, &ledger)
}

fn check_rows(scenario: &Scenario, hosts: &Hosts, host: usize, ledger: &Ledger) -> Result<()> {
    let rows = hosts.sql(host, &format!("SELECT id FROM {TABLE}"))?;
    let rows: Vec<i64> = rows.iter().map(|id| id.parse()).collect::<Result<_, _>>()?;
    let judgement = ledger.judge(&rows);
    scenario.step(&judgement);
    judgement.check()
}
