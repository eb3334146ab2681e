//! The runbooks of all alerts, built into the program from `docs/runbooks`.

use quorate_core::alert::Rule;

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

/// The runbook of an alert.
pub fn page(name: &str) -> Option<&'static str> {
    PAGES.iter().find(|(of, _)| *of == name).map(|(_, text)| *text)
}

/// The command that prints an alert's runbook.
pub fn command(rule: Rule) -> String {
    format!("quorate alerts runbook {rule}")
}

/// Address of an alert's runbook on the web page at `page`.
pub fn url(page: &str, rule: Rule) -> String {
    format!("{}/runbooks/{rule}", page.trim_end_matches('/'))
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
}
