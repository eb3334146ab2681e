//! The overview's list: one line for each part of the cluster, with a link to its details. Pure.

use maud::{Html, html};
use quorate_advisor::explain::rule_words;
use quorate_advisor::review::Verdict;
use quorate_api::status::{ClusterStatus, Stage};
use quorate_core::alert::Rule;
use quorate_core::finding::{Finding, Severity};

use super::picture::Picture;
use super::views::address;
use crate::markup::{Level, count, ms, prose};

pub(super) fn summary(picture: &Picture) -> Html {
    let status = &picture.status;
    let worst = |is_about: &dyn Fn(&Finding) -> bool| {
        status.findings.iter().filter(|finding| is_about(finding)).map(|f| f.severity).max()
    };
    let of_rules =
        |rules: &[Rule]| worst(&|finding| rules.iter().any(|r| r.as_str() == finding.id));
    let firing = status.alerts.iter().filter(|told| told.stage == Stage::Firing);
    html! { dl.summary {
        (row("nodes", "Commits", of_rules(&[Rule::CommitsWait, Rule::ClusterDegraded]), &commits(status)))
        (row("lag", "Replication lag", of_rules(&[Rule::LagOverContract]), &lag(status)))
        (row("gateway", "Gateway", None, &gateway(picture)))
        @for panel in &picture.panels {
            (row(panel.area, panel.title, worst(&|finding| finding.area == panel.area), &panel.line))
        }
        (row("events", "Alerts", firing.map(|told| told.alert.severity).max(), &alerts(status)))
        (row("drills", "Drills", None, &drills(picture)))
        (row("drills#review", "Review", None, &review(picture)))
    } }
}

/// A row without a finding has no sign: a tick beside "no archive" would mislead.
fn row(view: &str, title: &str, severity: Option<Severity>, line: &str) -> Html {
    let level = severity.map(Level::from);
    html! { div class=[level.map(Level::word)] {
        dt { a href=(address(view)) { (title) } }
        dd {
            @if let Some(level) = level { span.sign role="img" aria-label=(level.word()) { (level.sign()) } }
            (prose(line))
        }
    } }
}

fn commits(status: &ClusterStatus) -> String {
    if status.led_by_other().is_some() {
        return "none while this cluster does not lead".to_owned();
    }
    let Some(rule) = status.authority.rule() else { return "no commit rule yet".to_owned() };
    format!("acknowledged when held by {}", rule_words(rule))
}

fn lag(status: &ClusterStatus) -> String {
    let lags = status.nodes.iter().filter_map(|(name, member)| Some((member.lag?.replay_ms, name)));
    lags.max().map_or("no standby reports any".to_owned(), |(lag, name)| {
        format!("at most {}, on {name}", ms(lag))
    })
}

fn gateway(picture: &Picture) -> String {
    let Some(traffic) = &picture.traffic else { return "has not answered yet".to_owned() };
    let waiting = count(traffic.pools.iter().map(|pool| pool.waiting).sum());
    format!(
        "clients on this node: {}; waiting for a connection: {waiting}",
        count(traffic.clients as u64)
    )
}

fn alerts(status: &ClusterStatus) -> String {
    let of = |stage| status.alerts.iter().filter(|told| told.stage == stage).count();
    match (of(Stage::Firing), of(Stage::Silenced)) {
        (0, 0) => "none firing".to_owned(),
        (firing, 0) => format!("{firing} firing"),
        (firing, silenced) => format!("{firing} firing, {silenced} silenced"),
    }
}

fn drills(picture: &Picture) -> String {
    match (&picture.running, picture.drills.first()) {
        (Some(running), _) => format!("`{}` is running", running.drill),
        (None, Some(last)) => format!("the last one, `{}`, {}", last.drill, last.outcome.word()),
        (None, None) => "none has run yet".to_owned(),
    }
}

fn review(picture: &Picture) -> String {
    if picture.review.is_empty() {
        return "is still running".to_owned();
    }
    let of = |verdict| picture.review.iter().filter(|item| item.verdict == verdict).count();
    let (proved, refuted) = (of(Verdict::Proved), of(Verdict::Refuted));
    format!("{proved} proved, {refuted} refuted, {} unknown", of(Verdict::Unknown))
}
