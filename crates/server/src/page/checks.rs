//! The sections about alerts and about the review, and the page of a runbook.

use axum::http::StatusCode;
use maud::{Html, html};
use quorate_advisor::review::{Item, Verdict};
use quorate_advisor::runbooks;
use quorate_api::status::{AlertStatus, Stage};

use crate::markup::Head::Text;
use crate::markup::{Level, head, moment, plain, prose, tag, wide};

/// Firing, silenced and pending alerts.
pub(super) fn alerts(alerts: &[AlertStatus]) -> Html {
    if alerts.is_empty() {
        return html! { p { (tag(Level::Good, "ok")) " No alert is firing." } };
    }
    let table = html! { table {
        (head(&[
            Text("Alert"), Text("State"), Text("Since"), Text("Problem"),
        ]))
        tbody { @for one in alerts { (row(one)) } }
    } };
    wide("Alerts", &table)
}

fn row(told: &AlertStatus) -> Html {
    let alert = &told.alert;
    html! { tr {
        th scope="row" data-label="Alert" {
            a href={ "/runbooks/" (alert.key.finding()) } title="Open the runbook" { (alert.key.rule) }
            @if !alert.key.subject.is_empty() { span.soft { " " (alert.key.subject) } } }
        td data-label="State" { @match told.stage {
            Stage::Firing => (tag(alert.severity.into(), alert.severity.as_str())),
            Stage::Silenced => (plain("silenced")),
            Stage::Pending => (plain("pending")),
        } }
        td data-label="Since" {
            @if told.stage == Stage::Pending { "just now" } @else { (moment(alert.since)) }
        }
        td data-label="Problem" { (prose(&alert.sentence))
            @if let Some(silence) = &told.silence {
                div.evidence { "silenced until " (moment(silence.until)) ": " (silence.because) }
            }
        }
    } }
}

/// The runbook of this name, as plain text.
pub(super) fn runbook(name: &str) -> (StatusCode, Html) {
    let text = runbooks::page(name);
    let status = if text.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND };
    let content = html! { section.ask {
        h1 { (name) }
        @match text.as_deref() {
            Some(text) => pre { (text.split_once('\n').map_or(text, |(_, rest)| rest.trim())) },
            None => p {
                "There is no such runbook: " code { "quorate alerts runbook" } " lists all."
            }
        }
        p { a.button href="/page/events" { "Back" } }
    } };
    (status, content)
}

/// The result of `quorate review`. Only refuted items are not folded.
pub(super) fn review(items: &[Item]) -> Html {
    if items.is_empty() {
        let text = "The review is still running. Wait a moment, or run ";
        return html! { p { (text) code { "quorate review" } "." } };
    }
    let of = |verdict| items.iter().filter(move |i| i.verdict == verdict);
    let count = |verdict| of(verdict).count();
    let (refuted, unknown, proved) =
        (count(Verdict::Refuted), count(Verdict::Unknown), count(Verdict::Proved));
    html! {
        p { b { (proved) } " proved, " b { (refuted) } " refuted, " b { (unknown) } " unknown." }
        @if refuted > 0 { (wide("Refuted", &table(of(Verdict::Refuted)))) }
        @if unknown > 0 {
            details #review-unknown {
                summary { "Unknown" } (wide("Unknown", &table(of(Verdict::Unknown))))
            }
        }
        @if proved > 0 {
            details #review-proved {
                summary { "Proved" } (wide("Proved", &table(of(Verdict::Proved))))
            }
        }
    }
}

fn table<'a>(items: impl Iterator<Item = &'a Item>) -> Html {
    html! { table {
        (head(&[
            Text("Requirement"), Text("Result"), Text("Evidence"),
        ]))
        tbody { @for item in items { tr {
            th scope="row" data-label="Requirement" title=(item.id) { (item.title) }
            td data-label="Result" { @match item.verdict {
                Verdict::Proved => (tag(Level::Good, "proved")),
                Verdict::Refuted => (tag(Level::Warning, "refuted")),
                Verdict::Unknown => (plain("unknown")),
            } }
            td data-label="Evidence" { (prose(&item.evidence))
                @if !item.todo.is_empty() { div.evidence { "To do: " (prose(&item.todo)) } } }
        } } }
    } }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::fixture::{review as items, troubled};

    #[test]
    fn alerts_show_their_severity_or_silence() {
        let html = alerts(&troubled().status.alerts).into_string();
        for words in ["lag-over-contract", "warning", "silenced", "the rack is being moved"] {
            assert!(html.contains(words), "{words}: {html}");
        }
        assert!(alerts(&[]).into_string().contains("No alert is firing"));
    }

    #[test]
    fn only_refuted_items_are_not_folded() {
        let html = review(&items()).into_string();
        assert!(html.contains("<b>1</b> refuted"), "{html}");
        let (open, folded) = html.split_once("<details").unwrap();
        assert!(open.contains("tag warning") && !open.contains("tag good"));
        assert!(folded.contains("tag good") && !folded.contains("tag warning"));
    }
}
