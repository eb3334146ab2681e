use std::collections::{BTreeMap, BTreeSet};

use quorate_api::status::AlertStatus;
use quorate_core::alert::{Alert, Key, RULES, Rule, Severity};
use quorate_core::slots::{Disk, DiskStanding};
use quorate_core::status::Lag;
use quorate_fixture::{good, node};
use serde_json::json;

use super::*;
use crate::subsystems::slots::metrics::SLOTS_MAX;
use crate::subsystems::{backups, database, regions, slots, tables};

fn snapshot() -> Snapshot {
    let mut status = good();
    let n2 = status.nodes.get_mut(&node("n2")).unwrap();
    n2.lag =
        Some(Lag { replay_ms: 2345, disk_ms: 5, bytes: 77, broken_ms: Some(9), ..Lag::default() });
    n2.status.as_mut().unwrap().disk =
        Some(DiskStanding { disk: Disk { free: 10, total: 100 }, ..DiskStanding::default() });
    n2.status.as_mut().unwrap().vitals.certificate_until = Some(1_795_226_096_789);
    n2.status.as_mut().unwrap().disk_ms = Some(3);
    let key = Key { rule: Rule::LagOverContract, subject: "n2".to_owned() };
    let alert = Alert { key, severity: Severity::Warning, since: 1, sentence: "late".to_owned() };
    status.alerts.push(AlertStatus { stage: Stage::Firing, alert, silence: None });
    status.backups = Some(quorate_fixture::backups());
    status.region = Some(quorate_fixture::region());
    let mut account = AccountMetrics {
        database: "shop \"eu\"".to_owned(),
        user: "app".to_owned(),
        ..AccountMetrics::default()
    };
    for counter in ["transactions", "on_replicas"] {
        account.counters.insert(counter, 5);
    }
    account.to_writer.insert("writes", 3);
    account.pools.insert(
        node("n1"),
        quorate_gateway::PoolMetrics { idle: 2, open: 5, waiting: 1, ..Default::default() },
    );
    let gateway = Metrics { clients: 7, accounts: vec![account], ..Metrics::default() };
    Snapshot {
        status,
        gateway,
        events: 42,
        raft_timeouts: vec![(quorate_consensus::Timeout::Request, 3)],
        process: process(),
    }
}

/// One series of each of PostgreSQL's metrics.
fn postgres() -> Vec<quorate_watch::Family> {
    let mut all = quorate_watch::described();
    for family in &mut all {
        family.series.push((family.labels.iter().map(|_| "a\"\\\n".to_owned()).collect(), 1.0));
    }
    all
}

fn text_with(report: quorate_api::slots::SlotsReport) -> String {
    let subsystems = move |status: &ClusterStatus, out: &mut Out<'_>| {
        backups::metrics::encode(status, out)?;
        database::encode(&postgres(), out)?;
        slots::metrics::encode(&report, out)?;
        regions::metrics::encode(status, out)?;
        tables::metrics::encode(&quorate_fixture::tables(), out)
    };
    exposition(&snapshot(), subsystems).unwrap()
}

#[test]
fn metrics_have_the_expected_lines() {
    let text = text_with(quorate_fixture::slots(4));
    for line in [
        "quorate_writer_serving 1.0",
        "quorate_node_writer{node=\"n1\"} 1.0",
        "quorate_node_writer{node=\"n2\"} 0.0",
        "quorate_lag_seconds{node=\"n2\",stage=\"replay\"} 2.345",
        "quorate_lag_bytes{node=\"n2\"} 77.0",
        "quorate_contract_broken{node=\"n2\"} 1.0",
        "quorate_contract_lag_seconds{node=\"n2\"} 10.0",
        "quorate_disk_free_bytes{node=\"n2\"} 10.0",
        "quorate_events_total 42.0",
        "quorate_region_lag_seconds{peer=\"eu\"} 0.4",
        "quorate_region_parked_rows 0.0",
        "quorate_table_copies_down{table=\"carts\"} 1.0",
        "quorate_tables_hints{node=\"n3\"} 5200.0",
        "quorate_alert{rule=\"lag-over-contract\",subject=\"n2\",severity=\"warning\",silenced=\"false\"} \
         1.0",
        "quorate_gateway_transactions_total{database=\"shop \\\"eu\\\"\",user=\"app\"} 5",
        "quorate_gateway_connections{database=\"shop \
         \\\"eu\\\"\",user=\"app\",server=\"n1\",state=\"busy\"} 3.0",
        "# TYPE quorate_gateway_transaction_seconds histogram",
        "pg_stat_bgwriter_checkpoints_req_total 1.0",
        "# TYPE pg_stat_database_deadlocks untyped",
        "# TYPE pg_locks_count untyped",
        "# TYPE quorate_events_total counter",
        r#"pg_stat_database_deadlocks{datid="a\"\\\n",datname="a\"\\\n"} 1.0"#,
    ] {
        assert!(text.lines().any(|l| l == line), "{line}\n{text}");
    }
}

#[test]
fn the_number_of_slots_with_metrics_is_limited() {
    let report = quorate_fixture::slots(500);
    let adopted = report.slots.iter().filter(|s| s.spec.is_some()).count();
    let text = text_with(report);
    let series = |name: &str| text.lines().filter(|l| l.starts_with(&format!("{name}{{"))).count();
    assert!(text.contains("\nquorate_slots{node=\"n1\"} 500.0\n"), "{text}");
    assert_eq!(series("quorate_slot_retained_bytes"), SLOTS_MAX);
    assert_eq!(series("quorate_slot_unconfirmed_bytes"), SLOTS_MAX);
    assert_eq!(series("quorate_slot_budget_bytes"), adopted.min(SLOTS_MAX));
}

/// Names of metrics in an expression.
fn names(expr: &str) -> impl Iterator<Item = &str> {
    expr.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'))
        .filter(|word| ["quorate_", "process_", "pg_"].iter().any(|it| word.starts_with(it)))
}

#[test]
fn rules_and_dashboard_use_existing_metrics() {
    let text = text_with(quorate_fixture::slots(4));
    let there: BTreeSet<&str> =
        text.lines().filter_map(|l| l.split(['{', ' ']).next()).filter(|n| *n != "#").collect();
    for expr in dashboard::expressions() {
        for name in names(expr) {
            assert!(there.contains(name), "{name} in {expr}");
        }
    }
    let rules = rules(None);
    for rule in RULES {
        assert!(rules.contains(&format!("alert: {}\n", rules::alert_name(rule.rule.as_str()))));
    }
    assert!(!rules.contains("runbook_url"), "the page's address is unknown");
    assert_eq!(rules.matches("- alert:").count(), RULES.len() + 1);
    for name in names(&rules) {
        assert!(there.contains(name), "{name}");
    }
}

/// Labels of each metric.
fn labels(text: &str) -> BTreeMap<&str, BTreeSet<&str>> {
    let mut labels: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for line in text.lines().filter(|l| !l.starts_with('#')) {
        let (name, rest) = line.split_once('{').unwrap_or((line.split(' ').next().unwrap(), ""));
        let list = rest.split('}').next().unwrap();
        let of = list.split("\",").filter_map(|l| Some(l.split_once("=\"")?.0));
        labels.entry(name).or_default().extend(of);
    }
    labels
}

#[test]
fn expressions_use_existing_labels() {
    let text = text_with(quorate_fixture::slots(4));
    let labels = labels(&text);
    for expr in dashboard::expressions() {
        let of: BTreeSet<&str> =
            names(expr).flat_map(|name| &labels[name]).copied().chain(["instance"]).collect();
        let by = expr.split(" by (").skip(1).flat_map(|r| r.split(')').next().unwrap().split(", "));
        let matched = expr.split('{').skip(1).map(|r| r.split('=').next().unwrap());
        for label in by.chain(matched) {
            assert!(of.contains(label), "{label} in {expr}: {of:?}");
        }
    }
}

/// Checks every rule and expression with `promtool`.
#[test]
#[ignore = "promtool"]
fn prometheus_reads_rules_and_dashboard() {
    let check = |name: &str, text: &str| {
        let file = std::env::temp_dir().join(format!("quorate-{}-{name}", std::process::id()));
        std::fs::write(&file, text).unwrap();
        let mut command = std::process::Command::new("promtool");
        let output = command.args(["check", "rules"]).arg(&file).output();
        let output = output.expect("this test needs `promtool`: run `cargo xtask metrics`");
        std::fs::remove_file(&file).unwrap();
        let said =
            String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        (output.status.success(), said.into_owned())
    };
    let (good, said) = check("rules.yml", &rules(Some("https://db.example.org:6434")));
    assert!(good && said.contains(&format!("{} rules found", RULES.len() + 1)), "{said}");
    let record =
        |(i, expr): (usize, &str)| json!({ "record": format!("expression_{i}"), "expr": expr });
    let rules: Vec<_> = dashboard::expressions().enumerate().map(record).collect();
    let group = |rules| json!({ "groups": [{ "name": "dashboard", "rules": rules }] }).to_string();
    // JSON is YAML.
    let (good, said) = check("dashboard.yml", &group(json!(rules)));
    assert!(good && said.contains(&format!("{} rules found", rules.len())), "{said}");
    let broken = json!([{ "record": "broken", "expr": "max by (node) (" }]);
    assert!(!check("broken.yml", &group(broken)).0, "promtool rejects a wrong expression");
}

#[test]
fn every_alert_has_a_runbook_and_a_row_in_the_documentation() {
    let docs = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let guide = std::fs::read_to_string(docs.join("reference/alerts.md")).unwrap();
    let mut pages: BTreeSet<String> = std::fs::read_dir(docs.join("runbooks"))
        .unwrap()
        .map(|e| e.unwrap().file_name().to_string_lossy().into_owned())
        .collect();
    for rule in RULES {
        let page = format!("{}.md", rule.rule);
        assert!(pages.remove(&page), "docs/runbooks/{page} is missing");
        let row = format!("| [{}](../runbooks/{page}) |", rule.rule);
        let row = guide.lines().find(|l| l.starts_with(&row)).expect("a row of the guide");
        assert!(row.contains(rule.summary), "{row}");
    }
    assert!(pages.is_empty(), "runbooks of no alert: {pages:?}");
}

#[test]
fn a_histogram_ends_with_an_unbounded_bucket() {
    let text = text_with(quorate_fixture::slots(4));
    let bounds = text.lines().filter(|line| line.contains("part=\"writer\""));
    let bounds: Vec<_> =
        bounds.filter_map(|line| line.split_once("{le=\"")?.1.split('"').next()).collect();
    assert_eq!(bounds.len(), LATENCY_POWERS.count() + 1);
    assert_eq!(
        [bounds[0], bounds[bounds.len() - 2], bounds[bounds.len() - 1]],
        ["0.000128", "16.777216", "+Inf"]
    );
}

/// Unlike a node of a test cluster, this snapshot has regions and quorum tables.
#[test]
#[ignore = "promtool"]
fn promtool_accepts_the_metrics_of_all_subsystems() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text_with(quorate_fixture::slots(4))).unwrap();
    let mut command = std::process::Command::new("promtool");
    let output = command.args(["check", "metrics"]).stdin(file.reopen().unwrap()).output();
    let output = output.expect("this test needs `promtool`: run `cargo xtask metrics`");
    assert!(output.status.success(), "{output:?}");
}
