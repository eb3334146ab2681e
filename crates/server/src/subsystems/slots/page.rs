//! The section about the writer's replication slots, and about the disk that holds its WAL.

use std::collections::BTreeMap;

use maud::{Html, html};
use quorate_api::slots::SlotsReport;
use quorate_api::status::ClusterStatus;
use quorate_core::human_readable::bytes;
use quorate_core::lag::Percentiles;
use quorate_core::slots::{
    DiskLevel, DiskStanding, Level as Standing, Next, SlotSpec, SlotStanding,
};

use crate::context::Panel;
use crate::markup::Head::{Explained, Figure, Text};
use crate::markup::{Level, head, ms, or_dash, plain, prose, tag, wide};

/// Slots on the page, those that need action first. `quorate slots` shows all.
const SLOTS_SHOWN_MAX: usize = 60;

/// Of these, the slots that are not folded, the worst first.
const SLOTS_OPEN_MAX: usize = 10;

/// The panel. `report` is `None` if the writer's node did not answer in time.
pub(crate) fn panel(status: &ClusterStatus, report: Option<&SlotsReport>) -> Panel {
    let writer = status.writer.and_then(|writer| status.nodes.get(&writer)?.status.as_ref());
    let summary = writer.and_then(|writer| Some(&writer.writer.as_ref()?.slots));
    let troubled =
        |report: &SlotsReport| report.slots.iter().filter(|s| s.level != Standing::Fine).count();
    let counts = report.map(|report| (report.slots.len(), troubled(report)));
    let mut line = match counts.or(summary.map(|s| (s.count as usize, s.troubled as usize))) {
        None => "unknown without a writer".to_owned(),
        Some((0, _)) => "no slots".to_owned(),
        Some((1, 0)) => "1 slot, within its limits".to_owned(),
        Some((all, 0)) => format!("{all} slots, all within their limits"),
        Some((all, troubled)) => format!("slots that need action: {troubled} of {all}"),
    };
    if let Some(standing) = writer.and_then(|writer| writer.disk.as_ref()) {
        line += &format!("; {} free for WAL", bytes(standing.disk.free));
    }
    Panel { area: "slots", title: "Slots and disk", line, details: slots(status, report) }
}

/// Slots that need action first, then as many others as there is room for.
fn slots(status: &ClusterStatus, report: Option<&SlotsReport>) -> Html {
    let Some(report) = report else { return by_heartbeat(status) };
    let mut all: Vec<&SlotStanding> = report.slots.iter().collect();
    all.sort_by_key(|s| std::cmp::Reverse((s.next, s.level, s.retained)));
    let needy = all.iter().filter(|s| s.next != Next::Nothing).count();
    let shown = all.len().min(SLOTS_SHOWN_MAX);
    let (open, rest) = all[..shown].split_at(shown.min(SLOTS_OPEN_MAX));
    let (needy, fine) = rest.split_at(needy.saturating_sub(open.len()).min(rest.len()));
    html! {
        p { (disk(report.disk.as_ref())) }
        @if all.is_empty() { p { "There is no slot on " (report.node) "." } }
        @else { (wide("Slots", &table(open, &report.lately))) }
        @if !needy.is_empty() {
            details #slots-needy { summary { (needy.len()) " more slots that need action" }
                (wide("More slots", &table(needy, &report.lately))) }
        }
        @if !fine.is_empty() {
            details #slots-fine {
                summary { (fine.len()) " more slots, without problems" } (lines(fine))
            }
        }
        @if all.len() > shown {
            p.soft {
                (all.len() - shown) " more slots do not fit here: " code { "quorate slots" }
                " lists all."
            }
        }
        @for (name, carriers) in &report.carried { p { (prose(&carriers.sentence(name))) } }
        @for gap in report.records.values().filter_map(|r| r.gap.as_ref()) {
            p { (tag(Level::Critical, "gap")) " " (prose(&gap.because.sentence)) }
        }
        (absent(&report.absent))
    }
}

/// The summary in the writer's last heartbeat, for when its node does not answer.
fn by_heartbeat(status: &ClusterStatus) -> Html {
    let report = status.writer.and_then(|w| status.nodes.get(&w)?.status.as_ref()?.writer.as_ref());
    html! { @match report {
        None => p { "This node cannot list slots without a writer." },
        Some(report) => {
            p { "The writer did not answer in time. The last heartbeat reported "
                b { (report.slots.count) } " slots; " b { (report.slots.troubled) }
                " need action." }
            ul { @for trouble in &report.slots.worst { li { (prose(&trouble.because.sentence)) } } }
        }
    } }
}

fn disk(standing: Option<&DiskStanding>) -> Html {
    let Some(standing) = standing else {
        return html! { "The free space on the WAL disk is unknown." };
    };
    let (level, word) = match standing.level {
        DiskLevel::Fine => (Level::Good, "enough space"),
        DiskLevel::Low => (Level::Warning, "low on space"),
        DiskLevel::Full => (Level::Critical, "writes stop"),
    };
    html! { (tag(level, word)) " WAL disk: " (standing.because.sentence) }
}

fn table(slots: &[&SlotStanding], lately: &BTreeMap<String, Percentiles>) -> Html {
    html! { table {
        (head(&[
            Text("Slot"), Text("Owner, consumer"), Text("Connected"), Figure("Keeps"),
            Figure("Budget"),
            Explained("Full in", "Time until the slot reaches its budget, at the current rate"),
            Explained("Lag", "Replication lag of the slot's consumer"),
            Text("State"), Text("Action"),
        ]))
        tbody { @for slot in slots { (row(slot, lately.get(&slot.slot.name))) } }
    } }
}

/// One line for each slot without problems.
fn lines(slots: &[&SlotStanding]) -> Html {
    html! { ul { @for standing in slots {
        @let (slot, keeps) = (&standing.slot, bytes(standing.retained));
        li { b { (slot.name) } @match &standing.spec {
            Some(spec) => {
                " " (spec.owner) span.soft { ", " (spec.consumer) }
                ": keeps " (keeps) " of " (bytes(spec.max_bytes))
            }
            None => { ": keeps " (keeps) }
        } }
    } } }
}

fn row(standing: &SlotStanding, lately: Option<&Percentiles>) -> Html {
    let (slot, spec) = (&standing.slot, standing.spec.as_ref());
    let level = level(standing.level);
    html! { tr {
        th scope="row" data-label="Slot" {
            (slot.name)
            @if let Some(plugin) = &slot.plugin { span.soft { " " (plugin) } }
        }
        td data-label="Owner, consumer" { @match spec {
            Some(spec) => { (spec.owner) span.soft { ", " (spec.consumer) } }
            None => span.soft { "not adopted" },
        } }
        td data-label="Connected" { @if slot.active_pid.is_some() { "yes" } @else { "no" } }
        td.n data-label="Keeps" { (bytes(standing.retained)) }
        td.n data-label="Budget" { (or_dash(spec.map(|s| bytes(s.max_bytes)))) }
        td.n data-label="Full in" { (or_dash(standing.budget_ms.map(ms))) }
        td.n data-label="Lag" {
            (or_dash(standing.lag_ms.map(ms)))
            @if let Some(lately) = lately { span.soft { ", highest " (ms(lately.max_ms)) } }
        }
        td data-label="State" { (tag(level, standing.level.as_str())) }
        td data-label="Action" {
            @if standing.next == Next::Nothing { "—" } @else {
                (standing.next.as_str())
                div.evidence { (prose(&standing.because.sentence)) }
            }
        }
    } }
}

/// How urgent the state of a slot is.
fn level(standing: Standing) -> Level {
    match standing {
        Standing::Fine => Level::Good,
        Standing::Unknown | Standing::Late | Standing::Near => Level::Warning,
        Standing::Lost | Standing::Over => Level::Critical,
    }
}

fn absent(absent: &BTreeMap<String, SlotSpec>) -> Html {
    html! { @for (name, spec) in absent {
        p {
            (plain("not there")) " The writer has no slot " b { (name) } ". Owner: " (spec.owner)
            ", consumer: " (spec.consumer) "."
        }
    } }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::fixture::{picture, slots as report};

    #[test]
    fn of_many_slots_only_some_are_shown() {
        let report = report(500);
        let html = slots(&picture().status, Some(&report)).into_string();
        let (open, folded) = html.split_once("<details").unwrap();
        assert!(open.contains("waits for a person"), "who needs somebody stands open");
        assert!(open.matches("<tr>").count() <= SLOTS_OPEN_MAX + 1);
        assert!(!folded.contains("waits for a person"));
        assert!(folded.contains("440 more slots do not fit here"));
        assert!(html.len() < 60_000, "{}", html.len());
    }

    #[test]
    fn slots_that_need_action_come_first_and_the_worst_are_not_folded() {
        let report = quorate_fixture::mixed_slots(500);
        let html = slots(&picture().status, Some(&report)).into_string();
        let parts: Vec<&str> = html.split("<details").collect();
        assert_eq!(parts.len(), 3);
        assert_eq!(parts[0].matches("<tr>").count(), SLOTS_OPEN_MAX + 1);
        assert!(parts[0].contains(">over<") && parts[0].contains(">lost<"), "{}", parts[0]);
        assert!(parts[1].contains("10 more slots that need action"), "{}", parts[1]);
        assert!(parts[2].contains("40 more slots, without problems"), "{}", parts[2]);
        assert!(parts[2].contains("440 more slots do not fit here"), "{}", parts[2]);
    }

    #[test]
    fn without_an_answer_the_heartbeat_is_shown() {
        let html = slots(&picture().status, None).into_string();
        assert!(html.contains("did not answer in time"), "{html}");
    }
}
