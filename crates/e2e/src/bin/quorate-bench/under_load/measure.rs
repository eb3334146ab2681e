//! Runs one case: load, event, recovery.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_e2e::local;
use quorate_e2e::workload::TABLE;

use super::case::{Case, Event, Load};
use super::cgroups::NODES;
use super::clients::{Clients, DROP_INDEX};
use super::record::WINDOW;
use super::rig::{Positions, Rig, STEP_MAX};

/// The share of the former rate at which a load has recovered.
const RECOVERED: f64 = 0.9;

pub(super) struct Measured {
    pub(super) before: Before,
    pub(super) outcome: Outcome,
    /// How long the event's command took.
    pub(super) command: Duration,
    pub(super) errors: BTreeMap<String, usize>,
    pub(super) missing: usize,
}

/// The second half of the time before the event, or the whole build of an index.
pub(super) struct Before {
    pub(super) rate: f64,
    pub(super) p99: Option<Duration>,
    /// At its beginning and end. `None` if a server did not answer.
    pub(super) positions: Option<(Positions, Positions)>,
    pub(super) forecast: Option<Duration>,
}

pub(super) enum Outcome {
    NoEvent,
    Refused,
    Changed(Recovery),
}

/// Times count from the beginning of the pause. `None`: not within `watched`.
pub(super) struct Recovery {
    pub(super) pause: Duration,
    pub(super) first_rate: f64,
    pub(super) former_rate_after: Option<Duration>,
    pub(super) streams_after: Option<Duration>,
    pub(super) three_nodes_after: Option<Duration>,
    pub(super) watched: Duration,
}

/// Calls `report` after each event.
pub(super) fn run(rig: &Rig<'_>, case: &Case, mut report: impl FnMut(&Measured)) -> Result<()> {
    let cluster = &rig.cluster;
    let gateway = cluster.others(&rig.settle()?).swap_remove(0);
    let (mut config, address) = (cluster.login().config(), cluster.node(&gateway)?.gateway());
    config.host(address.ip().to_string()).port(address.port());
    local::run(&config, DROP_INDEX, STEP_MAX)?;
    let clients = Clients::start(rig, config.clone(), case.load)?;
    for _ in 0..case.times {
        let before = watch_load(rig, &clients, case)?;
        let status =
            rig.wait("a writer serves", || cluster.status().filter(|it| it.serving().is_some()))?;
        let at = Instant::now();
        let has_happened = cause(rig, case.event, status.serving().unwrap_or_default(), &gateway)?;
        let command = at.elapsed();
        // The command may have given up waiting for a switchover that goes on.
        let outcome = match case.event {
            Event::None => Outcome::NoEvent,
            _ if !has_happened && cluster.term() <= status.term => Outcome::Refused,
            _ => Outcome::Changed(watch_recovery(rig, &clients, at, status.term, before.rate)?),
        };
        let (asked, sql) = (Instant::now(), format!("SELECT id FROM {TABLE}"));
        let rows = rig.wait("the rows are read", || local::run(&config, &sql, STEP_MAX).ok())?;
        let ids = rows.into_iter().flatten().filter_map(|id| id?.parse().ok()).collect();
        let missing = clients.record().missing(&ids, asked);
        let errors = std::mem::take(&mut clients.record().errors);
        report(&Measured { before, outcome, command, errors, missing });
    }
    Ok(())
}

fn watch_load(rig: &Rig<'_>, clients: &Clients, case: &Case) -> Result<Before> {
    let writer = rig.wait("the cluster is healthy", || rig.cluster.healthy()?.writer)?;
    rig.limit_replay(&writer, matches!(case.load, Load::Batch | Load::Index))?;
    rig.wait("a row is written", || clients.record().writes.first().map(|_| ()))?;
    let half = case.before.unwrap_or(Duration::from_secs(rig.options.before)) / 2;
    let wait_half = || {
        let end = Instant::now() + half;
        rig.wait("the load has run", || (Instant::now() >= end).then_some(()))
    };
    let index = (case.load == Load::Index).then(|| clients.begin_index());
    if index.is_none() {
        wait_half()?;
    }
    let (first, from) = (rig.positions(&writer), Instant::now());
    match index {
        Some(index) => rig.wait("the index is built", || index.is_finished().then_some(()))?,
        None => wait_half()?,
    }
    let (to, last) = (Instant::now(), rig.positions(&writer));
    let status = rig.cluster.command(&writer, &["status"]);
    let status =
        status.inspect_err(|error| eprintln!("no forecast: {error:#}")).unwrap_or_default();
    let record = clients.record();
    Ok(Before {
        rate: record.rate(from, to),
        p99: record.p99(from, to),
        positions: first.ok().zip(last.ok()),
        forecast: status["failover_forecast_ms"].as_u64().map(Duration::from_millis),
    })
}

/// Returns whether the event has happened.
fn cause(rig: &Rig<'_>, event: Event, writer: &str, gateway: &str) -> Result<bool> {
    match event {
        Event::None => Ok(false),
        Event::Kill => rig.cluster.kill_postmaster(writer).map(|()| true),
        Event::Switchover => {
            // On the clients' own node, a writer would be faster, and so hide a cold cache.
            let target = rig.cluster.others(writer).into_iter().find(|node| node != gateway);
            let target = target.context("no third node")?;
            let answer = rig.cluster.command(writer, &["switchover", "--to", &target]);
            Ok(answer.inspect_err(|error| eprintln!("{error:#}")).is_ok())
        }
    }
}

fn watch_recovery(
    rig: &Rig<'_>,
    clients: &Clients,
    event: Instant,
    former_term: u64,
    former_rate: f64,
) -> Result<Recovery> {
    let resumed =
        rig.wait("a new writer acknowledges a row", || clients.record().resumed(event))?;
    let pause = clients.record().pause(event, resumed);
    eprintln!("writes work again after {pause:.2?}");
    let paused = resumed - pause;
    let [after, patience] = [rig.options.after, rig.options.patience].map(Duration::from_secs);
    let (mut recovered, mut streams, mut whole, mut searched) = (None, None, None, resumed);
    rig.wait("the cluster has recovered", || {
        let now = Instant::now();
        recovered =
            recovered.or_else(|| clients.record().reaches(former_rate * RECOVERED, searched, now));
        searched = resumed.max(now - WINDOW);
        streams = streams.or_else(|| {
            let status = rig.cluster.status().filter(|it| it.term > former_term)?;
            (status.attached().len() == NODES.len() - 1).then_some(now)
        });
        whole = whole.or_else(|| streams.and_then(|_| rig.cluster.healthy()).map(|_| now));
        let has_rate = recovered.is_some() || now > resumed + after.max(WINDOW);
        (has_rate && (whole.is_some() || now > paused + patience)).then_some(())
    })?;
    if whole.is_none() {
        eprintln!("{}", rig.cluster.status().unwrap_or_default().line());
    }
    Ok(Recovery {
        pause,
        first_rate: clients.record().rate(resumed, resumed + WINDOW),
        former_rate_after: recovered.map(|at| at - paused),
        streams_after: streams.map(|at| at - paused),
        three_nodes_after: whole.map(|at| at - paused),
        watched: paused.elapsed(),
    })
}
