//! Rebuilds tables from events, by the rules of the manual. Each table has a key `id`.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use quorate_e2e::Cluster;
use serde_json::Value;

use crate::slots::session;

#[derive(Default)]
pub(super) struct Replica {
    tables: BTreeMap<String, BTreeMap<String, Value>>,
    pending: Vec<Value>,
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl Replica {
    pub(super) fn take(&mut self, events: &[Value]) {
        for event in events {
            if event["op"] == "start" {
                self.pending.clear();
            } else if event["resume"].is_string() {
                std::mem::take(&mut self.pending).iter().for_each(|it| self.apply(it));
            } else {
                self.pending.push(event.clone());
            }
        }
    }

    fn apply(&mut self, event: &Value) {
        items(&event["tables"]).for_each(|table| drop(self.tables.remove(text(table))));
        let rows = self.tables.entry(text(&event["table"]).to_owned()).or_default();
        let key = event["key"]["id"].to_string();
        match text(&event["op"]) {
            "schema" => rows.values_mut().for_each(|row| {
                let names = items(&event["columns"]).map(|it| text(&it["name"]));
                *row = names.map(|name| (name, row[name].clone())).collect();
            }),
            "read" | "insert" | "update" => {
                let old_key = event.get("old_key").map_or(key.clone(), |it| it["id"].to_string());
                let (old, mut new) =
                    (rows.remove(&old_key).unwrap_or_default(), event["after"].clone());
                items(&event["unchanged"]).map(text).for_each(|name| new[name] = old[name].clone());
                rows.insert(key, new);
            }
            "delete" => drop(rows.remove(&key)),
            "truncate" => rows.clear(),
            _ => {}
        }
    }

    /// Compares a table with PostgreSQL's own JSON of a table or a subquery.
    pub(super) fn check(&self, cluster: &Cluster, table: &str, source: &str) -> Result<()> {
        let query = format!(
            "SET LOCAL TimeZone = UTC; SELECT coalesce(json_object_agg(id, it), '{{}}') FROM {source} it"
        );
        let truth = session(cluster, &cluster.wait_writer()?)?.value(&query)?;
        let truth: BTreeMap<String, Value> = serde_json::from_str(&truth)?;
        let rows = self.tables.get(&format!("public.{table}")).context("no such table")?;
        for key in truth.keys().chain(rows.keys()) {
            let (ours, theirs) = (rows.get(key), truth.get(key));
            ensure!(ours == theirs, "row {key} of {table} is\n{ours:?}\ninstead of\n{theirs:?}");
        }
        Ok(())
    }
}

/// SQL for a text that PostgreSQL stores outside its row.
pub(super) const LARGE: &str =
    "(SELECT string_agg(md5(random()::text), '') FROM generate_series(1, 100))";
