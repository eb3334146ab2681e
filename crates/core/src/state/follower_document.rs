//! The cluster document of a follower: the leader's, apart from its own parts and its overrides.
//!
//! A setting is named by its path, such as `strict_reads`, `gateway.access` or `postgresql.work_mem`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use crate::document::Document;
use crate::settings::SETTINGS;

/// What a cluster without an archive has no use for.
const OF_ARCHIVE: [&str; 4] = ["archive", "backup", "targets.archive_lag_ms", "targets.restore_ms"];

type Settings = BTreeMap<String, Value>;

/// The settings that travel, and in which two documents differ. Slots are none of them, because they
/// are always the leader's.
pub fn differing(own: &Document, leaders: &Document) -> BTreeSet<String> {
    let (ours, theirs) = (settings(own), settings(leaders));
    let paths = ours.keys().chain(theirs.keys());
    let differs = |path: &&String| ours.get(*path) != theirs.get(*path);
    paths
        .filter(differs)
        .filter(|path| !is_own(own, path) && !is_in(path, "slots"))
        .cloned()
        .collect()
}

/// The follower's next document.
///
/// # Errors
/// If the parts do not fit together.
pub fn merged(
    own: &Document,
    leaders: &Document,
    overrides: &BTreeSet<String>,
) -> Result<Document, String> {
    let is_kept = |path: &str| is_own(own, path) || overrides.contains(path);
    let kept = settings(own).into_iter().filter(|(path, _)| is_kept(path));
    let taken = settings(leaders).into_iter().filter(|(path, _)| !is_kept(path));
    let mut tree = Value::Object(Map::new());
    for (path, value) in kept.chain(taken) {
        match path.split_once('.') {
            Some((section, name)) => tree[section][name] = value,
            None => tree[path] = value,
        }
    }
    serde_json::from_value(tree).map_err(|error| error.to_string())
}

fn is_own(own: &Document, path: &str) -> bool {
    let unused = if own.archive.to.is_none() { &OF_ARCHIVE[..] } else { &[] };
    let parts = SETTINGS.iter().filter(|it| it.is_own).map(|it| &it.path);
    parts.chain(unused).any(|part| is_in(&path.to_ascii_lowercase(), part))
}

fn is_in(path: &str, part: &str) -> bool {
    path.strip_prefix(part).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// A section that has only defaults is not written, so its defaults are filled in: otherwise one
/// change there would look like a change of all its settings.
fn settings(document: &Document) -> Settings {
    let Document { targets, gateway, disk, archive, backup, .. } = document;
    let mut tree = serde_json::json!(document);
    tree["targets"] = serde_json::json!(targets);
    tree["gateway"] = serde_json::json!(gateway);
    tree["disk"] = serde_json::json!(disk);
    tree["archive"] = serde_json::json!(archive);
    tree["backup"] = serde_json::json!(backup);
    let mut all = Settings::new();
    let Value::Object(tree) = tree else { return all };
    for (key, value) in tree {
        match value {
            Value::Object(section) => {
                all.extend(section.into_iter().map(|(name, it)| (format!("{key}.{name}"), it)));
            }
            value => drop(all.insert(key, value)),
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn document(value: Value) -> Document {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn the_leaders_settings_arrive_and_the_followers_own_stay() {
        let leaders = document(json!({
            "timing": "async", "strict_reads": true, "nodes": {"n1": {"priority": 1}},
            "postgresql": {"work_mem": "1GB", "auto_explain.log_analyze": "on", "archive_mode": "on"},
            "gateway": {"hold_ms": 1234}, "archive": {"to": "/east", "every_ms": 2000},
            "slots": {"cdc": {"owner": "a team"}},
        }));
        let own = document(json!({
            "name": "west",
            "copies": 3, "postgresql": {"work_mem": "8MB", "jit": "off"}, "archive": {"to": "/west"},
        }));
        let paths: Vec<_> = differing(&own, &leaders).into_iter().collect();
        assert_eq!(
            paths.join(" "),
            "archive.every_ms gateway.hold_ms postgresql.auto_explain.log_analyze postgresql.jit \
             postgresql.work_mem strict_reads"
        );
        let overrides = ["postgresql.work_mem".to_owned()].into();
        let wanted = document(json!({
            "name": "west", "copies": 3, "strict_reads": true,
            "postgresql": {"work_mem": "8MB", "auto_explain.log_analyze": "on"},
            "gateway": {"hold_ms": 1234}, "archive": {"to": "/west", "every_ms": 2000},
            "slots": {"cdc": {"owner": "a team"}},
        }));
        assert_eq!(merged(&own, &leaders, &overrides), Ok(wanted.clone()));
        assert_eq!(differing(&wanted, &leaders), overrides);
    }

    #[test]
    fn a_follower_without_an_archive_gets_no_settings_of_backups() {
        let leaders = document(json!({"archive": {"to": "/east", "every_ms": 2000}}));
        let own = Document::default();
        assert_eq!(merged(&own, &leaders, &BTreeSet::new()), Ok(own));
    }
}
