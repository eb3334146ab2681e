//! The runbooks of all alerts, built into the program from `docs/runbooks`.

use std::fmt;

macro_rules! pages {
    ($($name:literal)*) => {
        &[$(($name, include_str!(concat!("../../../docs/runbooks/", $name, ".md")))),*]
    };
}

/// Names of alerts with their runbooks.
const PAGES: &[(&str, &str)] = pages! {
    "archive-behind"
    "archive-conflict"
    "attention"
    "automation-paused"
    "backup-missing"
    "certificate-expiry"
    "clock"
    "cluster-degraded"
    "commits-wait"
    "disk"
    "even-voters"
    "failover-happened"
    "lag-over-contract"
    "no-majority"
    "node-copied"
    "node-down"
    "page-damaged"
    "region-attention"
    "region-clock"
    "region-lag"
    "replication-broken"
    "restore-failed"
    "slot-gap"
    "slot-near-budget"
    "slot-over-budget"
    "slot-unknown"
    "two-writers"
    "validation-failed"
    "version-skew"
    "wraparound"
    "writer-down"
    "writes-stopped"
};

/// The page that is ordered by symptom.
const ON_CALL: &str = include_str!("../../../docs/guides/on-call.md");

/// The runbook of an alert, of a finding's ID, or `on-call`. A subject may come before the ID, as in
/// the alert `attention`.
pub fn page(name: &str) -> Option<String> {
    let name = name.rsplit('/').next()?;
    match name {
        "on-call" => Some(ON_CALL.to_owned()),
        "attention" => Some(attention()),
        _ => whole(name).map(str::to_owned).or_else(|| of_finding(name)),
    }
}

fn whole(name: &str) -> Option<&'static str> {
    PAGES.iter().find(|(of, _)| *of == name).map(|(_, text)| *text)
}

/// The rows of the runbook `attention`: a finding's ID, its severity, and what to do.
fn rows() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    whole("attention").unwrap_or_default().lines().filter_map(|line| {
        let (id, rest) = line.strip_prefix("| `")?.split_once("` | ")?;
        let (severity, steps) = rest.strip_suffix(" |")?.split_once(" | ")?;
        Some((id, severity, steps))
    })
}

fn of_finding(name: &str) -> Option<String> {
    let (id, severity, steps) = rows().find(|(id, ..)| *id == name)?;
    Some(format!("# {id}\n\nSeverity: {severity}.\n\n{steps}\n"))
}

/// The runbook `attention`, with only the IDs of its table.
fn attention() -> String {
    let text = whole("attention").unwrap_or_default();
    let introduction = text.split_once("\n| ").map_or(text, |(before, _)| before);
    let ids: Vec<&str> = rows().map(|(id, ..)| id).collect();
    format!("{introduction}\nThe IDs are: {}.\n", ids.join(", "))
}

/// The command that prints the runbook of an alert or a finding.
pub fn command(name: impl fmt::Display) -> String {
    format!("quorate alerts runbook {name}")
}

/// Address of that runbook on the web page at `page`.
pub fn url(page: &str, name: impl fmt::Display) -> String {
    format!("{}/runbooks/{name}", page.trim_end_matches('/'))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_core::alert::RULES;

    use super::*;

    #[test]
    fn every_alert_has_a_runbook_in_the_program() {
        let there: BTreeSet<&str> = PAGES.iter().map(|(name, _)| *name).collect();
        let rules: BTreeSet<&str> = RULES.iter().map(|r| r.rule.as_str()).collect();
        assert_eq!(there, rules, "the list in runbooks.rs must contain each alert");
        for (name, text) in PAGES {
            assert!(text.starts_with(&format!("# {name}\n")), "{name}");
        }
    }

    #[test]
    fn a_finding_has_a_runbook_without_the_other_findings() {
        let text = page("n3/missing-libraries").unwrap();
        assert!(text.starts_with("# missing-libraries\n") && text.contains("Install"), "{text}");
        assert!(text.split_whitespace().count() < 50, "{text}");
        let list = page("attention").unwrap();
        assert!(list.contains("alter-system, ") && !list.contains("ALTER SYSTEM"), "{list}");
        assert_eq!(page("missing"), None);
    }
}
