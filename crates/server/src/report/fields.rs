//! The fields that a report keeps. Keys, numbers and booleans stay, and strings only if a list here
//! allows them. Pure.

use quorate_core::Lsn;
use quorate_core::document::Document;
use quorate_core::settings::{SETTINGS, Setting};
use serde_json::{Value, json};

use crate::config::ConfigFile;
use crate::hidden_values;

/// Fields of the status and of events that hold Quorate's own identifiers.
const OF_STATUS: &[&str] = &[
    "action",
    "area",
    "breaches",
    "cluster_id",
    "doing",
    "id",
    "invariant",
    "kind",
    "level",
    "pending_restart",
    "phase",
    "policy",
    "reason",
    "role",
    "rule",
    "severity",
    "stage",
    "stance",
    "version",
    "wait",
];
/// Settings of `quorate.toml` that choose among Quorate's words.
const OF_CONFIGURATION: &[&str] = &["format", "least", "web_tls"];
/// PostgreSQL's settings whose words stay.
const OF_POSTGRESQL: &[&str] = &[
    "archive_mode",
    "default_transaction_isolation",
    "huge_pages",
    "io_method",
    "lc_messages",
    "log_min_messages",
    "log_statement",
    "log_timezone",
    "shared_preload_libraries",
    "wal_compression",
    "wal_sync_method",
];
/// What remains of a quantity or a switch after its number.
const UNITS_AND_SWITCHES: &[&str] = &[
    "", "B", "kB", "MB", "GB", "TB", "us", "ms", "s", "min", "h", "d", "on", "off", "true", "false",
];

pub(super) fn of_status(mut status: Value, nodes: &[&str]) -> Value {
    keep(&mut status, "", &|key, text| {
        is_listed(OF_STATUS, key, text) || nodes.contains(&text) || text.parse::<Lsn>().is_ok()
    });
    status
}

pub(super) fn of_document(mut document: Document) -> Value {
    // An application's setting may be a secret, even if it is a number.
    hidden_values::hide(&mut document);
    let (mut all, mut settings) = (json!(document), json!(document.postgresql));
    let words = Vec::from_iter(SETTINGS.iter().filter(|it| it.is_word).map(Setting::key));
    keep(&mut all, "", &|key, text| is_listed(&words, key, text));
    keep(&mut settings, "", &|key, text| {
        let unit = text.trim_start_matches(|c: char| c.is_ascii_digit() || "-. ".contains(c));
        OF_POSTGRESQL.contains(&key) || UNITS_AND_SWITCHES.contains(&unit)
    });
    all["postgresql"] = settings;
    all
}

pub(super) fn of_configuration(file: &ConfigFile) -> Value {
    let mut all = json!(file);
    keep(&mut all, "", &|key, text| is_listed(OF_CONFIGURATION, key, text));
    all
}

/// Another type may use a listed key for a sentence, so the text must be one word too.
fn is_listed(list: &[&str], key: &str, text: &str) -> bool {
    list.contains(&key) && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:".contains(c))
}

/// Replaces each string that `is_allowed` rejects. A list's items have the list's key.
fn keep(value: &mut Value, key: &str, is_allowed: &dyn Fn(&str, &str) -> bool) {
    match value {
        Value::String(text) if !text.is_empty() && !is_allowed(key, text) => "…".clone_into(text),
        Value::Array(items) => items.iter_mut().for_each(|item| keep(item, key, is_allowed)),
        Value::Object(all) => all.iter_mut().for_each(|(key, it)| keep(it, key, is_allowed)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentences_and_unknown_fields_lose_their_text() {
        let status = |[word, sentence]: [&str; 2]| json!([{"rule": "R5", "term": 3, "to": "n1", "at": "0/1A", "new": [word], "reason": sentence}]);
        assert_eq!(of_status(status(["ann", "Key (id)=(7)"]), &["n1"]), status(["…"; 2]));
    }
}
