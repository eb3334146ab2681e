//! Rebuilds tables from events, by the rules of the manual.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use quorate_e2e::Cluster;
use serde_json::Value;

use crate::slots::session;

/// Characters of a row in the message of a failed comparison.
const SHOWN_MAX: usize = 400;

#[derive(Default)]
pub(super) struct Replica {
    tables: BTreeMap<String, Table>,
    pending: Vec<Value>,
}

#[derive(Default)]
struct Table {
    /// The columns that identify a row. Without a key, those are all.
    identity: Vec<String>,
    has_key: bool,
    /// Only a table without a key has several rows of one identity.
    rows: BTreeMap<String, Vec<Value>>,
    /// The number of events by `op`, since the table was last emptied.
    events: BTreeMap<String, usize>,
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// A row with exactly these columns. Those that it lacks are null.
fn project(row: &Value, columns: &[String]) -> Value {
    columns.iter().map(|name| (name.as_str(), row[name].clone())).collect()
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
        let table = self.tables.entry(text(&event["table"]).to_owned()).or_default();
        let old = ["old_key", "key", "before"].iter().find_map(|name| event.get(name));
        let op = text(&event["op"]);
        *table.events.entry(op.to_owned()).or_default() += 1;
        match op {
            "schema" => table.reshape(event),
            "read" | "insert" => table.store(event["after"].clone()),
            "update" => {
                let old = old.and_then(|it| table.remove(it)).unwrap_or_default();
                let mut new = event["after"].clone();
                items(&event["unchanged"]).map(text).for_each(|name| new[name] = old[name].clone());
                table.store(new);
            }
            "delete" => drop(old.and_then(|it| table.remove(it))),
            "truncate" => {
                table.rows.clear();
                table.events.clear();
            }
            _ => {}
        }
    }

    fn table(&self, name: &str) -> Option<&Table> {
        self.tables.get(&format!("public.{name}"))
    }

    /// The number of a table's events with this `op`, since its last snapshot began.
    pub(super) fn count(&self, table: &str, op: &str) -> usize {
        self.table(table).and_then(|it| it.events.get(op)).copied().unwrap_or_default()
    }

    /// Fails unless each row has arrived exactly once. The final rows cannot show that, because a
    /// later update or delete hides a lost insert, and a repeated one changes nothing.
    pub(super) fn check_arrivals(&self, table: &str) -> Result<()> {
        let rows = self.table(table).map_or(0, |it| it.rows.values().flatten().count());
        let arrived = self.count(table, "read") + self.count(table, "insert");
        let deleted = self.count(table, "delete");
        ensure!(
            arrived == rows + deleted,
            "the consumer's public.{table} has {rows} rows after {arrived} reads and inserts, and \
             {deleted} deletes"
        );
        Ok(())
    }

    /// Compares a table with PostgreSQL's own JSON of a table or a subquery.
    pub(super) fn check(&self, cluster: &Cluster, table: &str, source: &str) -> Result<()> {
        let query = format!(
            "SET LOCAL TimeZone = UTC; SELECT coalesce(json_agg(it), '[]') FROM {source} it"
        );
        let truth = session(cluster, &cluster.wait_writer()?)?.value(&query)?;
        self.compare(&format!("public.{table}"), serde_json::from_str(&truth)?, false)
    }

    /// Compares a table with its true rows. With `awaits_schema`, the event `schema` may still be
    /// due: it comes only before the table's next row.
    pub(super) fn compare(
        &self,
        label: &str,
        truth: Vec<Value>,
        awaits_schema: bool,
    ) -> Result<()> {
        let table = self.tables.get(label).with_context(|| format!("{label} has never arrived"))?;
        let columns = truth.first().and_then(Value::as_object).filter(|_| awaits_schema);
        let columns: Option<Vec<_>> = columns.map(|it| it.keys().cloned().collect());
        let mut surplus = BTreeMap::<String, i64>::new();
        for row in table.rows.values().flatten() {
            let row = columns.as_ref().map_or(row.to_string(), |it| project(row, it).to_string());
            *surplus.entry(row).or_default() += 1;
        }
        truth.iter().for_each(|row| *surplus.entry(row.to_string()).or_default() -= 1);
        let first = |sign: i64| {
            let (row, _) = surplus.iter().find(|(_, count)| count.signum() == sign)?;
            Some(row.chars().take(SHOWN_MAX).collect::<String>())
        };
        match (first(1), first(-1)) {
            (None, None) => Ok(()),
            (ours, theirs) => {
                let [ours, theirs] = [ours, theirs].map(|it| it.unwrap_or("nothing".to_owned()));
                bail!("the consumer's {label} has\n  {ours}\ninstead of\n  {theirs}")
            }
        }
    }
}

impl Table {
    fn reshape(&mut self, schema: &Value) {
        let columns: Vec<_> =
            items(&schema["columns"]).map(|it| text(&it["name"]).into()).collect();
        let key: Vec<_> = items(&schema["key"]).map(|it| text(it).to_owned()).collect();
        self.has_key = !key.is_empty();
        self.identity = if self.has_key { key } else { columns.clone() };
        for row in std::mem::take(&mut self.rows).into_values().flatten() {
            self.store(project(&row, &columns));
        }
    }

    fn store(&mut self, row: Value) {
        let rows = self.rows.entry(project(&row, &self.identity).to_string()).or_default();
        if self.has_key {
            rows.clear();
        }
        rows.push(row);
    }

    fn remove(&mut self, like: &Value) -> Option<Value> {
        self.rows.get_mut(&project(like, &self.identity).to_string())?.pop()
    }
}

/// SQL for a text that PostgreSQL stores outside its row.
pub(super) const LARGE: &str =
    "(SELECT string_agg(md5(random()::text), '') FROM generate_series(1, 100))";

#[test]
fn an_update_does_not_hide_a_lost_insert() -> Result<()> {
    let row = serde_json::json!({ "id": 1 });
    let event =
        |op: &str| serde_json::json!({ "op": op, "table": "public.t", "key": row, "after": row });
    let after = |ops: &[&str]| {
        let mut replica = Replica::default();
        ops.iter().for_each(|op| replica.apply(&event(op)));
        replica.compare("public.t", vec![row.clone()], false).map(|()| replica)
    };
    after(&["insert", "update"])?.check_arrivals("t")?;
    ensure!(after(&["update"])?.check_arrivals("t").is_err());
    Ok(())
}
