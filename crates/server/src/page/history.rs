//! The sections about events and about drills.

use maud::{Html, html};
use quorate_core::drill::{Millis, Outcome, Record, Running};
use quorate_core::state::Event;

use super::limits::{DRILLS_OPEN_MAX, EVENTS_OPEN_MAX, EVENTS_RECENT_MAX};
use crate::markup::Head::{Figure, Text};
use crate::markup::{Level, head, moment, or_dash, plain, prose, tag, time_of, wide};

/// Events, newest first.
pub(super) fn events(events: &[Event]) -> Html {
    // Only the first event of each day shows the date.
    let mut before = None;
    let mut lines = events.iter().map(|event| {
        let day = event.at / DAY_MS;
        line(event, before.replace(day) != Some(day))
    });
    let open: Vec<Html> = lines.by_ref().take(EVENTS_OPEN_MAX).collect();
    let folded: Vec<Html> = lines.collect();
    html! {
        @if events.is_empty() { p { "No events yet." } }
        ol.timeline { @for line in open { (line) } }
        @if !folded.is_empty() {
            details #events-earlier { summary { (folded.len()) " earlier events" }
                ol.timeline { @for line in folded { (line) } } }
        }
        p.soft {
            "Times are in UTC. Each event ends with its rule ID. All events: "
            a href="/api/events" { "/api/events" } " or " code { "quorate events" } "."
        }
    }
}

/// The newest events, for the overview.
pub(super) fn recent(events: &[Event]) -> Html {
    html! {
        @if events.is_empty() { p { "No events yet." } }
        ol.timeline { @for event in events.iter().take(EVENTS_RECENT_MAX) { (line(event, true)) } }
    }
}

const DAY_MS: u64 = 86_400_000;

fn line(event: &Event, with_day: bool) -> Html {
    html! {
        li class=(colour(&event.kind)) {
            @if with_day { (moment(event.at)) } @else { (time_of(event.at)) } " "
            b { (event.kind) } " "
            span.soft { "term " (event.term) } " "
            span { (prose(&event.because.sentence)) } " "
            span.rule { (event.because.rule) }
        }
    }
}

/// The colour of an event's mark.
fn colour(kind: &str) -> &'static str {
    match kind {
        "election" | "loss-allowed" | "forced-epoch" | "switchover-dropped" => "warning",
        "opened" | "resumed" => "good",
        "granted" | "switchover" | "paused" | "operator" => "notice",
        _ => "",
    }
}

/// The running drill, and past ones.
pub(super) fn drills(running: Option<&Running>, drills: &[Record]) -> Html {
    let (open, folded) = drills.split_at(drills.len().min(DRILLS_OPEN_MAX));
    html! {
        @if let Some(drill) = running {
            p {
                (tag(Level::Notice, "running")) " " b { (drill.drill) } " (number " (drill.id)
                "), run by " (drill.conductor) ". The drill ends by "
                (moment(drill.until)) " at the latest."
            }
        }
        @if drills.is_empty() {
            p { "No drills yet. A drill shows the cost of a failure." }
        } @else { (wide("Drills", &table(open))) }
        @if !folded.is_empty() {
            details #drills-earlier { summary { (folded.len()) " earlier drills" }
                (wide("Earlier drills", &table(folded))) }
        }
    }
}

fn table(drills: &[Record]) -> Html {
    html! { table {
        (head(&[
            Figure("Number"), Text("Drill"), Text("When"), Text("Result"), Figure("Writes lost"),
            Figure("Longest pause"), Figure("Errors"), Text("Report"),
        ]))
        tbody { @for record in drills {
            // The drill `restore` has no clients.
            @let m = record.drill.archive().is_none().then_some(&record.measures);
            tr {
                td.n data-label="Number" { (record.id) }
                th scope="row" data-label="Drill" { (record.drill) }
                td data-label="When" { (moment(record.at)) }
                td data-label="Result" { (outcome(record.outcome))
                    @if record.outcome != Outcome::Passed { div.evidence { (record.sentence) } } }
                td.n data-label="Writes lost" { (or_dash(m.map(|m| m.lost))) }
                td.n data-label="Longest pause" { (or_dash(m.map(|m| Millis(m.write_gap_ms)))) }
                td.n data-label="Errors" {
                    (or_dash(m.map(|m| m.refused + m.unknown + m.logins_failed)))
                }
                td data-label="Report" {
                    a href={ "/page/drill?id=" (record.id) }
                        aria-label={ "Report of drill " (record.id) } { "report" }
                }
            }
        } }
    } }
}

fn outcome(outcome: Outcome) -> Html {
    match outcome {
        Outcome::Passed => tag(Level::Good, "passed"),
        Outcome::Failed => tag(Level::Critical, "failed"),
        Outcome::Aborted => plain("aborted"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::fixture::picture;

    #[test]
    fn only_the_first_event_of_a_day_shows_the_date() {
        let mut all = picture().events;
        all.truncate(3);
        all[2].at = all[1].at - 2 * DAY_MS;
        let html = events(&all).into_string();
        assert_eq!(html.matches("class=\"day\"").count(), 2, "{html}");
        assert_eq!(html.matches("<time").count(), 3);
    }
}
