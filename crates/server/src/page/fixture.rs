//! Simulated clusters for tests, and for tools/page to show in a browser.

use quorate_advisor::review::Item;
use quorate_advisor::review::Verdict::{Proved, Refuted, Unknown};
use quorate_api::slots::SlotsReport;
use quorate_api::status::ClusterStatus;
use quorate_core::document::Document;
use quorate_core::drill::{Drill, Measures, Outcome, Record};
use quorate_core::lag::Point;
use quorate_core::state::{Event, NodeKind};
use quorate_core::{Because, Term};
use quorate_fixture::{NOW, mixed_slots, node};
pub(crate) use quorate_fixture::{slots, traffic};

use super::limits::CHART_POINTS_MAX;
use super::picture::{LagHistory, Period, Picture};
use crate::context::Panel;
use crate::subsystems;

/// Three healthy nodes.
pub(crate) fn picture() -> Picture {
    let status = with_backups(quorate_fixture::healthy());
    Picture {
        document: Document::default(),
        events: events(3),
        switchover_notes: Vec::new(),
        clients: None,
        database: None,
        running: None,
        drills: vec![drill(2, Drill::Switchover, 130), drill(1, Drill::WriterCrash, 94)],
        review: review(),
        panels: panels(&status, &fine_slots()),
        traffic: Some(traffic()),
        status,
    }
}

/// Six nodes with problems.
pub(crate) fn troubled() -> Picture {
    Picture { status: with_backups(quorate_fixture::troubled()), ..large(6) }
}

/// A healthy cluster of this many nodes, with a long history.
pub(crate) fn large(nodes: usize) -> Picture {
    let drills = (1..=20).rev().map(|i| drill(i, Drill::ALL[i as usize % 7], 90 + i * 7));
    let status = with_backups(quorate_fixture::large(nodes));
    Picture { status, events: events(80), drills: drills.collect(), ..picture() }
}

/// Fifty nodes, and five hundred slots.
pub(crate) fn huge() -> Picture {
    let status = quorate_fixture::huge();
    Picture { panels: panels(&status, &mixed_slots(500)), status, ..large(50) }
}

fn with_backups(status: ClusterStatus) -> ClusterStatus {
    let mut backups = quorate_fixture::backups();
    backups.drill.iter_mut().for_each(|drill| drill.at = NOW - 7_200_000);
    backups.coverage.iter_mut().for_each(|coverage| coverage.since = Some(NOW - 7 * 86_400_000));
    ClusterStatus { backups: Some(backups), ..status }
}

fn fine_slots() -> SlotsReport {
    let mut report = slots(4);
    report.slots.retain(|standing| standing.level == quorate_core::slots::Level::Fine);
    report
}

fn panels(status: &ClusterStatus, report: &SlotsReport) -> Vec<Panel> {
    vec![
        subsystems::backups::page::panel(status),
        subsystems::slots::page::panel(status, Some(report)),
    ]
}

/// The result of a review.
pub(crate) fn review() -> Vec<Item> {
    let item = |id: &str, title: &str, verdict, evidence: &str, todo: &str| Item {
        id: id.to_owned(),
        title: title.to_owned(),
        verdict,
        evidence: evidence.to_owned(),
        todo: todo.to_owned(),
    };
    vec![
        item("automation", "failovers are automatic", Proved, "automation is on", ""),
        item(
            "recovery-target",
            "a failover meets the targets (RPO and RTO)",
            Unknown,
            "the drill host-loss has not run yet",
            "`quorate drill host-loss`",
        ),
        item(
            "encryption",
            "clients' connections are encrypted",
            Refuted,
            "clients may connect without TLS",
            "set gateway.tls = \"required\" once all clients can use TLS",
        ),
        item("next-in-line", "several standbys can take over", Proved, "n2 and n3 can", ""),
    ]
}

fn events(many: u64) -> Vec<Event> {
    let kinds = [
        ("opened", "n1 is the writer on timeline 2", "R9"),
        ("granted", "n1 has the most advanced WAL among n1, n2 and n3", "R5"),
        ("election", "n2 resigned: its PostgreSQL ended", "R1"),
        ("rule-change", "commits need copies on 2 of n1, n2 and n3", "R7"),
        ("node-joined", "n3 joined the cluster", "op-join"),
    ];
    let event = |i: u64| {
        let (kind, sentence, rule) = kinds[i as usize % kinds.len()];
        Event {
            seq: 100 - i,
            at: NOW - 1000 * (i + 1) * (i + 1),
            term: Term(3),
            kind: kind.to_owned(),
            because: Because::new(rule, sentence),
            about: None,
        }
    };
    (0..many).map(event).collect()
}

fn drill(id: u64, drill: Drill, write_gap_ms: u64) -> Record {
    Record {
        id,
        drill,
        at: NOW - 86_400_000 * (21 - id.min(20)),
        seconds: 14,
        conductor: node("n3"),
        writer: node("n1"),
        term: Term(2),
        outcome: if id == 7 { Outcome::Failed } else { Outcome::Passed },
        sentence: "writes paused for 32 s, and the target is 30 s".to_owned(),
        measures: Measures { write_gap_ms, acknowledged: 4711, ..Measures::default() },
        checks: Vec::new(),
    }
}

/// A lag history of all standbys that fits their present lag.
pub(crate) fn lags(status: &ClusterStatus) -> LagHistory {
    let step = Period::Minutes.length().as_millis() as u64 / CHART_POINTS_MAX as u64;
    let mut lags = LagHistory::new();
    for (number, (name, member)) in status.nodes.iter().enumerate() {
        if status.writer == Some(*name) || member.node.kind == NodeKind::Witness {
            continue;
        }
        let point = |i: u64| {
            let noise = (i * 7919 + number as u64 * 104_729) % 97;
            let spike = if (60..64).contains(&((i + number as u64 * 13) % 120)) { 900 } else { 0 };
            let now = member.lag.map_or(0, |l| l.replay_ms);
            let replay_ms = match now {
                10_000.. => now * (i + 1) / CHART_POINTS_MAX as u64,
                _ => 2 + noise / 9 + spike,
            };
            Point {
                at: status.at - step * (CHART_POINTS_MAX as u64 - i),
                replay_ms,
                ..Point::default()
            }
        };
        let points = (0..CHART_POINTS_MAX as u64).filter(|i| !(80..90).contains(i) || number != 1);
        lags.insert(*name, points.map(point).collect());
    }
    lags
}
