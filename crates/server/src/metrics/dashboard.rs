//! The Grafana dashboard of `quorate metrics dashboard`.

use serde_json::{Value, json};

/// A panel of the dashboard.
struct Panel {
    title: &'static str,
    /// Grafana's name of the unit.
    unit: &'static str,
    /// Whether the panel shows single values instead of lines.
    stat: bool,
    /// Pairs of a Prometheus expression and its legend.
    queries: &'static [(&'static str, &'static str)],
}

const fn lines(
    title: &'static str,
    unit: &'static str,
    queries: &'static [(&'static str, &'static str)],
) -> Panel {
    Panel { title, unit, stat: false, queries }
}

const fn stat(
    title: &'static str,
    unit: &'static str,
    queries: &'static [(&'static str, &'static str)],
) -> Panel {
    Panel { title, unit, stat: true, queries }
}

/// Every node reports the whole cluster, so `max by` combines their reports.
const PANELS: &[Panel] = &[
    stat("Writer", "none", &[("max by (node) (quorate_node_writer) == 1", "{{node}}")]),
    stat("Writer serves clients", "bool_yes_no", &[("max(quorate_writer_serving)", "")]),
    stat("Term", "none", &[("max(quorate_term)", "")]),
    stat("Copies per commit", "none", &[("max(quorate_commit_copies)", "")]),
    stat(
        "Alerts",
        "none",
        &[(
            "max by (rule, subject) (quorate_alert{silenced=\"false\"}) == 1",
            "{{rule}} {{subject}}",
        )],
    ),
    stat(
        "Broken contracts",
        "none",
        &[("max by (node) (quorate_contract_broken) == 1", "{{node}}")],
    ),
    lines(
        "Replication lag: not replayed",
        "s",
        &[
            ("max by (node) (quorate_lag_seconds{stage=\"replay\"})", "{{node}}"),
            ("max by (node) (quorate_contract_lag_seconds)", "{{node}} contract"),
        ],
    ),
    lines(
        "Replication lag: not on disk",
        "s",
        &[("max by (node) (quorate_lag_seconds{stage=\"disk\"})", "{{node}}")],
    ),
    lines("WAL not replayed", "bytes", &[("max by (node) (quorate_lag_bytes)", "{{node}}")]),
    lines(
        "Transactions",
        "ops",
        &[
            ("sum by (instance) (rate(quorate_gateway_transactions_total[1m]))", "{{instance}}"),
            ("sum(rate(quorate_gateway_on_replicas_total[1m]))", "on replicas"),
        ],
    ),
    lines(
        "Duration of transactions",
        "s",
        &[
            (
                "histogram_quantile(0.5, sum by (le, part) \
                 (rate(quorate_gateway_transaction_seconds_bucket[1m])))",
                "median, {{part}}",
            ),
            (
                "histogram_quantile(0.99, sum by (le, part) \
                 (rate(quorate_gateway_transaction_seconds_bucket[1m])))",
                "99 %, {{part}}",
            ),
        ],
    ),
    lines(
        "Transactions on the writer, by reason",
        "ops",
        &[("sum by (because) (rate(quorate_gateway_to_writer_total[1m]))", "{{because}}")],
    ),
    lines(
        "Clients and connections",
        "none",
        &[
            ("sum(quorate_gateway_clients)", "clients"),
            ("sum by (state) (quorate_gateway_connections)", "{{state}}"),
        ],
    ),
    lines(
        "Free space on WAL disks",
        "percentunit",
        &[("max by (node) (quorate_disk_free_bytes / quorate_disk_size_bytes)", "{{node}}")],
    ),
    lines("WAL not archived", "s", &[("max(quorate_archive_lag_seconds)", "oldest WAL")]),
    lines(
        "Age of backups",
        "s",
        &[
            ("time() - max(quorate_backup_newest_timestamp_seconds)", "newest backup"),
            ("time() - max(quorate_restore_drill_timestamp_seconds)", "last restore drill"),
        ],
    ),
    lines(
        "WAL that slots keep",
        "bytes",
        &[
            ("max by (node, slot) (quorate_slot_retained_bytes)", "{{slot}} on {{node}}"),
            ("max by (slot) (quorate_slot_budget_bytes)", "{{slot}} budget"),
        ],
    ),
    lines(
        "Replication lag of slot consumers",
        "s",
        &[("max by (node, slot) (quorate_slot_lag_seconds)", "{{slot}} on {{node}}")],
    ),
    lines(
        "Duration of the disk probe",
        "s",
        &[("max by (node) (quorate_disk_write_seconds)", "{{node}}")],
    ),
    lines(
        "Age of last heartbeat",
        "s",
        &[("min by (node) (quorate_node_heard_seconds)", "{{node}}")],
    ),
    lines(
        "Size of databases",
        "bytes",
        &[("topk(10, max by (datname) (pg_database_size_bytes))", "{{datname}}")],
    ),
    lines(
        "PostgreSQL's transactions",
        "ops",
        &[
            ("sum by (instance) (rate(pg_stat_database_xact_commit[5m]))", "{{instance}} commits"),
            (
                "sum by (instance) (rate(pg_stat_database_xact_rollback[5m]))",
                "{{instance}} rollbacks",
            ),
        ],
    ),
    lines(
        "Cache hits",
        "percentunit",
        &[(
            "sum by (instance) (rate(pg_stat_database_blks_hit[5m])) / sum by (instance) \
             (rate(pg_stat_database_blks_hit[5m]) + rate(pg_stat_database_blks_read[5m]))",
            "{{instance}}",
        )],
    ),
    lines(
        "PostgreSQL's connections",
        "none",
        &[
            ("sum by (instance, state) (pg_stat_activity_count)", "{{instance}} {{state}}"),
            ("pg_settings_max_connections", "{{instance}} limit"),
        ],
    ),
    lines(
        "Active sessions by wait",
        "none",
        &[(
            "sum by (instance, wait_event_type) (pg_stat_activity_count{state=\"active\"})",
            "{{instance}} {{wait_event_type}}",
        )],
    ),
    lines(
        "Oldest transaction",
        "s",
        &[
            ("pg_long_running_transactions_oldest_timestamp_seconds", "{{instance}}"),
            ("max(quorate_postgres_oldest_prepared_seconds)", "prepared"),
        ],
    ),
    lines(
        "Deadlocks in five minutes",
        "none",
        &[("sum by (instance) (increase(pg_stat_database_deadlocks[5m]))", "{{instance}}")],
    ),
    lines(
        "Temporary files and new WAL",
        "Bps",
        &[
            ("sum by (instance) (rate(pg_stat_database_temp_bytes[5m]))", "{{instance}} temporary"),
            ("rate(quorate_postgres_wal_bytes_total[5m])", "{{instance}} WAL"),
        ],
    ),
    lines(
        "Checkpoints in an hour",
        "none",
        &[
            ("increase(pg_stat_bgwriter_checkpoints_timed_total[1h])", "{{instance}} scheduled"),
            ("increase(pg_stat_bgwriter_checkpoints_req_total[1h])", "{{instance}} requested"),
        ],
    ),
    lines(
        "Dead rows",
        "none",
        &[(
            "topk(10, max by (datname, relname) (pg_stat_user_tables_n_dead_tup \
             and on (instance) pg_replication_is_replica == 0))",
            "{{relname}} in {{datname}}",
        )],
    ),
    lines("CPU time", "percentunit", &[("rate(process_cpu_seconds_total[1m])", "{{instance}}")]),
    lines("Memory", "bytes", &[("process_resident_memory_bytes", "{{instance}}")]),
];

/// Width of Grafana's grid in columns.
const COLUMNS: usize = 24;

/// The dashboard as JSON for Grafana's import.
pub fn dashboard() -> Value {
    let mut panels = Vec::new();
    let (mut x, mut y) = (0, 0);
    let mut before = true;
    for (id, panel) in PANELS.iter().enumerate() {
        let (width, height) = if panel.stat { (4, 4) } else { (12, 8) };
        if x + width > COLUMNS || before != panel.stat {
            (x, y) = (0, y + if before { 4 } else { 8 });
        }
        before = panel.stat;
        panels.push(one(id + 1, panel, (x, y, width, height)));
        x += width;
    }
    json!({
        "title": "Quorate",
        "uid": "quorate",
        "schemaVersion": 39,
        "editable": true,
        "annotations": { "list": [] },
        "refresh": "5s",
        "time": { "from": "now-30m", "to": "now" },
        "templating": { "list": [{
            "name": "source", "type": "datasource", "query": "prometheus", "label": "Source",
        }] },
        "panels": panels,
    })
}

fn one(id: usize, panel: &Panel, (x, y, w, h): (usize, usize, usize, usize)) -> Value {
    let targets: Vec<Value> = panel
        .queries
        .iter()
        .zip('A'..)
        .map(|((expr, legend), id)| {
            // Single values use an instant query, so that they show the present and not a former
            // writer.
            json!({
                "refId": id.to_string(), "expr": expr, "legendFormat": legend,
                "instant": panel.stat, "range": !panel.stat,
            })
        })
        .collect();
    let named = panel.queries.iter().any(|(_, legend)| !legend.is_empty());
    let options = match panel.stat {
        // Panels with a legend show the name, because the value is always 1.
        true => json!({
            "textMode": if named { "name" } else { "value" },
            "colorMode": "none", "graphMode": "none", "justifyMode": "auto",
            "orientation": "auto", "wideLayout": true, "showPercentChange": false,
            "percentChangeColorMode": "standard",
            "reduceOptions": { "calcs": ["lastNotNull"], "values": false },
        }),
        false => json!({
            "legend": {
                "displayMode": "list", "placement": "bottom", "showLegend": true, "calcs": [],
            },
            "tooltip": { "mode": "multi", "sort": "desc" },
        }),
    };
    let mut defaults = json!({ "unit": panel.unit });
    if named && panel.stat {
        defaults["noValue"] = json!("none");
    }
    json!({
        "id": id,
        "type": if panel.stat { "stat" } else { "timeseries" },
        "title": panel.title,
        "datasource": { "type": "prometheus", "uid": "${source}" },
        "gridPos": { "x": x, "y": y, "w": w, "h": h },
        "fieldConfig": { "defaults": defaults, "overrides": [] },
        "options": options,
        "targets": targets,
    })
}

#[cfg(test)]
pub(super) fn expressions() -> impl Iterator<Item = &'static str> {
    PANELS.iter().flat_map(|p| p.queries).map(|(expr, _)| *expr)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn number(value: &Value) -> u64 {
        value.as_u64().unwrap()
    }

    #[test]
    fn panels_have_the_fields_that_grafana_needs() {
        let board = dashboard();
        assert!(board["annotations"]["list"].is_array() && board["schemaVersion"].is_u64());
        assert_eq!(board["templating"]["list"][0]["name"], "source");
        let panels = board["panels"].as_array().unwrap();
        let ids: BTreeSet<u64> = panels.iter().map(|p| number(&p["id"])).collect();
        assert_eq!(ids.len(), panels.len(), "an id of its own for each");
        let mut taken = BTreeSet::new();
        for panel in panels {
            let title = &panel["title"];
            assert_eq!(panel["datasource"]["uid"], "${source}", "{title}");
            let place = &panel["gridPos"];
            let [x, y, w, h] = ["x", "y", "w", "h"].map(|side| number(&place[side]));
            assert!(w > 0 && h > 0 && x + w <= COLUMNS as u64, "{title}");
            let cells = (x..x + w).flat_map(|x| (y..y + h).map(move |y| (x, y)));
            assert!(cells.into_iter().all(|cell| taken.insert(cell)), "{title} covers another one");
            let targets = panel["targets"].as_array().unwrap();
            let refs: BTreeSet<&str> =
                targets.iter().map(|t| t["refId"].as_str().unwrap()).collect();
            assert_eq!(refs.len(), targets.len(), "{title}");
        }
    }

    #[test]
    fn legends_use_labels_that_the_query_keeps() {
        for (expr, legend) in PANELS.iter().flat_map(|p| p.queries) {
            for rest in legend.split("{{").skip(1) {
                let label = rest.split("}}").next().unwrap();
                // Without `by`, only Prometheus' own labels are certain.
                let kept = match expr.split_once(" by (") {
                    Some((_, by)) => by.split(')').next().unwrap().split(", ").any(|l| l == label),
                    None => label == "instance",
                };
                assert!(kept, "{label} of {legend:?} is not among the labels of {expr}");
            }
        }
    }
}
