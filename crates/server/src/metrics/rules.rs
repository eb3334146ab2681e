//! The Prometheus rules of `quorate metrics rules`, made from Quorate's own alerts.

use std::fmt::Write as _;

use quorate_advisor::runbooks;
use quorate_core::alert::{RULES, Rule, Severity};

/// A file for `rule_files`: one rule for each of Quorate's alerts, and one that fires if no node
/// answers Prometheus. Quorate decides when an alert fires. `page` is the web page's address for
/// links to runbooks.
pub fn rules(page: Option<&str>) -> String {
    let mut out = String::from(
        "# From `quorate metrics rules`. Quorate decides which alerts fire; Prometheus forwards \
         them.\n\
         groups:\n\
         - name: quorate\n  rules:\n",
    );
    for rule in RULES {
        let expr = format!(
            "max by (cluster, subject, severity) (quorate_alert{{rule=\"{}\", silenced=\"false\"}} \
             * on (instance) group_left (cluster) quorate_info) == 1",
            rule.rule
        );
        one(
            &mut out,
            &alert_name(rule.rule.as_str()),
            &expr,
            "0s",
            "{{ $labels.severity }}",
            &format!(
                "{}{{{{ if $labels.subject }}}} ({{{{ $labels.subject }}}}){{{{ end }}}}",
                rule.summary
            ),
            (rule.rule, page),
        );
    }
    one(
        &mut out,
        "QuorateAbsent",
        "absent(quorate_info)",
        "1m",
        Severity::Critical.as_str(),
        "no node of the cluster answers Prometheus",
        (Rule::NodeDown, page),
    );
    out
}

/// `lag-over-contract` becomes `QuorateLagOverContract`.
pub(super) fn alert_name(rule: &str) -> String {
    let words = rule.split('-').map(|word| {
        let mut letters = word.chars();
        let first = letters.next().map(|c| c.to_ascii_uppercase());
        first.into_iter().chain(letters).collect::<String>()
    });
    format!("Quorate{}", words.collect::<String>())
}

fn one(
    out: &mut String,
    name: &str,
    expr: &str,
    hold: &str,
    severity: &str,
    summary: &str,
    (rule, page): (Rule, Option<&str>),
) {
    // Every JSON string is a valid YAML string.
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    let _ = writeln!(out, "  - alert: {name}");
    let _ = writeln!(out, "    expr: {}", quoted(expr));
    let _ = writeln!(out, "    for: {hold}");
    let _ = writeln!(out, "    labels:\n      severity: {}", quoted(severity));
    let _ = writeln!(out, "    annotations:\n      summary: {}", quoted(summary));
    let _ = writeln!(out, "      runbook: {}", quoted(&runbooks::command(rule)));
    if let Some(page) = page {
        let _ = writeln!(out, "      runbook_url: {}", quoted(&runbooks::url(page, rule)));
    }
}
