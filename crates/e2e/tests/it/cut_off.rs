//! A gateway that is cut off disconnects its clients, so that they use other gateways.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::wire::Session;
use quorate_e2e::{Cluster, Scenario, limits, postgres};

use crate::common::{flows, patient, settle};

/// Longest time until a driver notices that its gateway is cut off: the gateway's limit, and some
/// heartbeats.
const HEARD_WITHIN: Duration = Duration::from_secs(10);

#[test]
fn clients_go_on_to_the_next_host() -> Result<()> {
    let scenario = Scenario::new(
        "a standby is cut off: its gateway disconnects its clients and rejects logins at once, so \
         that drivers use the next host in their list; clients of the other gateways notice \
         nothing",
    );
    let cluster = Cluster::of(3).start()?;
    let writer = cluster.wait_writer()?;
    let others = cluster.others(&writer);
    let (away, near) = (&others[0], &others[1]);
    let workload = cluster.workload(patient(), &[&writer, near]);
    flows(&cluster, &workload)?;
    let gateway = cluster.node(away)?.gateway();
    let mut idle = Session::within(gateway, cluster.login(), &[], limits::RECOVER)?;
    idle.simple("SELECT 1")?.ok()?;
    cluster.partition(&format!("{away} | {writer} {near}"));
    let begun = Instant::now();
    scenario.step(format!("{away} is cut off"));
    let told = idle.until(&['E'])?;
    let (code, message) = told.error().context("an error")?;
    ensure!(code == "57P01" && message.contains("this gateway is cut off"), "{code} {message}");
    ensure!(begun.elapsed() < HEARD_WITHIN, "heard after {:?}", begun.elapsed());
    let before = Instant::now();
    let refused = Session::open(gateway, cluster.login()).err().context("it was let in")?;
    ensure!(format!("{refused:#}").contains("57P03"), "{refused:#}");
    ensure!(before.elapsed() < limits::STATUS, "refused after {:?}", before.elapsed());
    let next = cluster.node(near)?.gateway();
    let target = format!(
        "host=127.0.0.1,127.0.0.1 port={},{} user=postgres dbname=postgres",
        gateway.port(),
        next.port()
    );
    let mut psql = postgres::program("psql")?;
    psql.args([&target[..], "-Atc", "SELECT pg_current_xact_id()"]);
    let status = psql.env("PGPASSWORD", &cluster.login().password).status()?;
    ensure!(status.success(), "psql did not go on to the next host");
    scenario.step("psql went on to the next host of its list");
    let ledger = workload.snapshot();
    let troubles = ledger.troubles();
    ensure!(troubles.is_empty() && ledger.failed_logins == 0, "the majority noticed: {troubles:?}");
    cluster.heal();
    cluster.wait_until(limits::RECOVER, "the gateway lets clients in again", || {
        Session::open(gateway, cluster.login()).ok()
    })?;
    settle(&scenario, &cluster, workload)
}

#[test]
#[ignore = "long"]
fn a_token_is_made_although_the_coordinator_changes() -> Result<()> {
    let _scenario = Scenario::new("the coordinator is replaced before a new token has a majority");
    let cluster = Cluster::of(3).start()?;
    let former = cluster.wait_healthy()?.leader.context("no coordinator")?;
    let others = cluster.others(&former);
    cluster.partition(&format!("{former} | {}", others.join(" ")));
    let token = std::thread::scope(|scope| {
        let token = scope.spawn(|| cluster.token(&former));
        cluster.wait_until(limits::RECOVER, "another node coordinates", || {
            cluster.status_of(&others[0]).ok()?.leader.filter(|it| *it != former)
        })?;
        cluster.heal();
        token.join().unwrap()
    })?;
    cluster.join_as(&others[0], &token, "n4")
}
