//! Runs one case: load, event, recovery.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_e2e::local;
use quorate_e2e::workload::TABLE;

use super::case::{Case, Event, Load};
use super::cgroups::NODES;
use super::chart;
use super::clients::{Clients, DROP_INDEX};
use super::record::WINDOW;
use super::rig::{Positions, Rig, STEP_MAX, View, standbys};

/// The share of the former rate at which a load has recovered.
const RECOVERED: f64 = 0.9;
/// What Quorate and Patroni log when they repair a diverged node.
const REPAIRS: [(&str, &str); 5] = [
    ("patched the data directory", "patch"),
    ("running pg_rewind", "`pg_rewind`"),
    ("copied the data directory", "copy"),
    ("copying the data directory", "copy"),
    ("replica has been created", "copy"),
];

pub(super) struct Measured {
    pub(super) before: Before,
    pub(super) outcome: Outcome,
    /// How long the event's command took.
    pub(super) command: Duration,
    pub(super) errors: BTreeMap<String, usize>,
    pub(super) missing: usize,
    /// The rates of [`chart::steps`], if the case asks for them.
    pub(super) rates: Vec<f64>,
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

/// Times count from the beginning of the pause, but a lost host's from its start. `None`: not within
/// `watched`.
pub(super) struct Recovery {
    pub(super) pause: Duration,
    pub(super) first_rate: f64,
    pub(super) former_rate_after: Option<Duration>,
    pub(super) streams_after: Option<Duration>,
    pub(super) three_nodes_after: Option<Duration>,
    pub(super) watched: Duration,
    /// How the former writer undid its diverged WAL, if it had any.
    pub(super) repair: Option<&'static str>,
}

/// Calls `report` after each event.
pub(super) fn run(rig: &mut Rig<'_>, case: &Case, mut report: impl FnMut(Measured)) -> Result<()> {
    let gateway = standbys(&rig.settle()?).next().context("no standby")?;
    let config = rig.login_at(gateway)?;
    local::run(&config, DROP_INDEX, STEP_MAX)?;
    let clients = Clients::start(rig, config.clone(), case.load)?;
    for _ in 0..case.times {
        let before = watch_load(rig, &clients, case)?;
        let former = rig.wait("a writer serves", || rig.view())?;
        let logged = rig.cluster.node(&former.writer)?.log().len();
        let at = Instant::now();
        let has_happened = cause(rig, case.event, &former.writer, gateway)?;
        let command = at.elapsed();
        // The command may have given up waiting for a switchover that goes on.
        let is_refused = !has_happened && rig.view().is_some_and(|it| it.term <= former.term);
        let outcome = match case.event {
            Event::None => Outcome::NoEvent,
            _ if is_refused => Outcome::Refused,
            event => {
                let recovery = watch_recovery(rig, &clients, (event, at), &former, before.rate)?;
                let log = rig.cluster.node(&former.writer)?.log();
                let log = log.get(logged..).unwrap_or_default();
                let repair = REPAIRS.iter().rev().find(|(words, _)| log.contains(words));
                Outcome::Changed(Recovery { repair: repair.map(|(_, name)| *name), ..recovery })
            }
        };
        let mut rates = Vec::new();
        for (from, to) in chart::steps(at).filter(|_| case.is_charted) {
            rig.wait_until(to)?;
            rates.push(clients.record().rate(from, to));
        }
        let (asked, sql) = (Instant::now(), format!("SELECT id FROM {TABLE}"));
        let rows = rig.wait("the rows are read", || local::run(&config, &sql, STEP_MAX).ok())?;
        let ids = rows.into_iter().flatten().filter_map(|id| id?.parse().ok()).collect();
        let missing = clients.record().missing(&ids, asked);
        let errors = std::mem::take(&mut clients.record().errors);
        report(Measured { before, outcome, command, errors, missing, rates });
    }
    Ok(())
}

fn watch_load(rig: &Rig<'_>, clients: &Clients, case: &Case) -> Result<Before> {
    let writer = rig.wait("the cluster is healthy", || rig.view().filter(|it| it.is_whole))?.writer;
    rig.limit_replay(&writer, matches!(case.load, Load::Batch | Load::Index))?;
    rig.wait("a row is written", || clients.record().writes.first().map(|_| ()))?;
    let half = case.before.unwrap_or(Duration::from_secs(rig.options.before)) / 2;
    let index = (case.load == Load::Index).then(|| clients.begin_index());
    if index.is_none() {
        rig.wait_until(Instant::now() + half)?;
    }
    let (first, from) = (rig.positions(&writer), Instant::now());
    match index {
        Some(index) => rig.wait("the index is built", || index.is_finished().then_some(()))?,
        None => rig.wait_until(from + half)?,
    }
    let (to, last) = (Instant::now(), rig.positions(&writer));
    let forecast = rig.forecast(&writer);
    let record = clients.record();
    Ok(Before {
        rate: record.rate(from, to),
        p99: record.p99(from, to),
        positions: first.ok().zip(last.ok()),
        forecast,
    })
}

/// Returns whether the event has happened.
fn cause(rig: &mut Rig<'_>, event: Event, writer: &str, gateway: &str) -> Result<bool> {
    match event {
        Event::None => Ok(false),
        Event::Kill => rig.cluster.kill_postmaster(writer).map(|()| true),
        Event::Silence => rig.cluster.host_gone(writer).map(|()| true),
        Event::Switchover => {
            // On the clients' own node, a writer would be faster, and so hide a cold cache.
            let target = standbys(writer).find(|node| *node != gateway).context("no third node")?;
            let answer = rig.switch_over(writer, target);
            Ok(answer.inspect_err(|error| eprintln!("{error:#}")).is_ok())
        }
    }
}

fn watch_recovery(
    rig: &mut Rig<'_>,
    clients: &Clients,
    (event, at): (Event, Instant),
    former: &View,
    former_rate: f64,
) -> Result<Recovery> {
    let resumed = rig.wait("a new writer acknowledges a row", || clients.record().resumed(at))?;
    let pause = clients.record().pause(at, resumed);
    eprintln!("writes work again after {pause:.2?}");
    let paused = resumed - pause;
    let mut returned = paused;
    if event == Event::Silence {
        rig.wait_until(resumed + WINDOW)?;
        returned = Instant::now();
        rig.bring_back(&former.writer)?;
    }
    let [after, patience] = [rig.options.after, rig.options.patience].map(Duration::from_secs);
    let (mut recovered, mut streams, mut whole, mut searched) = (None, None, None, resumed);
    rig.wait("the cluster has recovered", || {
        let now = Instant::now();
        recovered =
            recovered.or_else(|| clients.record().reaches(former_rate * RECOVERED, searched, now));
        searched = resumed.max(now - WINDOW);
        let view = whole.is_none().then(|| rig.view()).flatten();
        if let Some(view) =
            view.filter(|it| it.term > former.term && it.streaming == NODES.len() - 1)
        {
            streams = streams.or(Some(now));
            whole = view.is_whole.then_some(now);
        }
        let has_rate = recovered.is_some() || now > resumed + after.max(WINDOW);
        (has_rate && (whole.is_some() || now > returned + patience)).then_some(())
    })?;
    Ok(Recovery {
        pause,
        first_rate: clients.record().rate(resumed, resumed + WINDOW),
        former_rate_after: recovered.map(|at| at - paused),
        streams_after: streams.map(|at| at - returned),
        three_nodes_after: whole.map(|at| at - returned),
        watched: returned.elapsed(),
        repair: None,
    })
}
