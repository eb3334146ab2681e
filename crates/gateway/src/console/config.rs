//! `SHOW CONFIG`: the section `gateway` of the cluster document, as this gateway has it.

use std::collections::BTreeMap;

use quorate_core::gateway::Gateway;
use serde_json::Value;

use super::Row;

/// The only field that applies when the node starts. All others apply when they change.
const FIXED: &str = "gateway.workers";

/// A row for each field: its name in the document, value, default, and whether a change applies at
/// once.
pub(super) fn rows(wanted: &Gateway) -> Vec<Row> {
    let defaults = fields(&Gateway::default());
    let row = |(name, value): (String, String)| {
        let default = defaults.get(&name).cloned().unwrap_or_default();
        let changeable = if name == FIXED { "no" } else { "yes" };
        vec![name, value, default, changeable.to_owned()]
    };
    fields(&wanted.without_secrets()).into_iter().map(row).collect()
}

fn fields(wanted: &Gateway) -> BTreeMap<String, String> {
    let mut fields = BTreeMap::new();
    add(&mut fields, "gateway".to_owned(), serde_json::to_value(wanted).unwrap_or_default());
    fields
}

fn add(fields: &mut BTreeMap<String, String>, name: String, value: Value) {
    match value {
        Value::Object(all) => {
            all.into_iter()
                .for_each(|(field, value)| add(fields, format!("{name}.{field}"), value));
        }
        Value::Array(all) if all.iter().any(Value::is_object) => {
            let all = all.into_iter().enumerate();
            all.for_each(|(at, value)| add(fields, format!("{name}[{at}]"), value));
        }
        Value::String(text) => drop(fields.insert(name, text)),
        other => drop(fields.insert(name, other.to_string())),
    }
}
