//! `[regions]` in the cluster document: this cluster as one of the regions that all write.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::because::list;
use crate::document::{Document, Invalid, Timing};
use crate::limits::{REGION_NAME_MAX, REGION_TABLES_MAX};

mod report;
mod rule;
mod summary;

pub use report::{PeerReport, RegionReport, RegionStage, Removal, SchemaReport};
pub use rule::{Merge, Resolution, TableRule, Writes};
pub use summary::RegionSummary;
pub(crate) use summary::stream_words;
#[cfg(test)]
pub(crate) use summary::with_peer;

const NAME_FORM: &str = "use 1 to 31 lower-case letters, digits or '-', starting with a letter";

/// The setting that makes PostgreSQL record commit timestamps, which are the versions of rows.
pub const COMMIT_TIMESTAMPS: &str = "track_commit_timestamp";

/// A new region's `keep_conflicts_days`.
pub const KEEP_CONFLICTS_DAYS: Option<NonZeroU16> = NonZeroU16::new(90);

/// This cluster's part among regions.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RegionsSpec {
    /// This region's name. Unset: the cluster is no region.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The database whose tables regions exchange.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
    /// The other regions. Quorate keeps this list.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub peers: BTreeSet<String>,
    /// `host:port` of a peer's gateways, if this region cannot reach their advertised addresses.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<String, Vec<String>>,
    /// Days after which Quorate deletes a decided conflict. A new region gets 90. Unset: never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_conflicts_days: Option<NonZeroU16>,
    /// The tables to exchange, by `schema.table`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tables: BTreeMap<String, TableRule>,
}

impl RegionsSpec {
    /// Whether the cluster is no region.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The slot from which a region reads, in each other region.
pub fn slot_of(region: &str) -> String {
    format!("region_{}", region.replace('-', "_"))
}

/// The role with which a region logs in, in each other region.
pub fn role_of(region: &str) -> String {
    format!("region_peer_{}", region.replace('-', "_"))
}

/// Checks that a new document keeps what peers rely on. Without `[regions]`, a restart would
/// discard all commit timestamps, and so the versions of all rows.
///
/// # Errors
/// A message that names the settings to keep.
pub fn check_kept(before: &RegionsSpec, after: &RegionsSpec) -> Result<(), String> {
    let is_same = (&before.name, &before.database) == (&after.name, &after.database);
    if before.peers.is_empty() || is_same {
        return Ok(());
    }
    Err(format!(
        "regions: this cluster exchanges changes with {}. Keep [regions] as \
         `quorate config show` prints it",
        list(&before.peers)
    ))
}

fn is_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    name.len() <= REGION_NAME_MAX
        && name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.chars().all(is_allowed)
}

pub(crate) fn validate(document: &Document, problems: &mut Vec<Invalid>) {
    let spec = &document.regions;
    if spec.is_default() {
        return;
    }
    let mut bad = |field: &str, problem: &str| {
        problems.push(Invalid { field: field.to_owned(), problem: problem.to_owned() });
    };
    match &spec.name {
        None => bad("regions.name", "is missing: run `quorate region create` first"),
        Some(name) if !is_name(name) => bad("regions.name", NAME_FORM),
        Some(_) if spec.database.is_none() => {
            bad("regions.database", "is missing: name the database")
        }
        Some(_) => {}
    }
    if matches!(document.timing, Timing::Async | Timing::SemiSync) {
        let why = "regions cannot use async or semi_sync: a failover would lose commits that other \
                   regions have. Use quorum or sync";
        bad("timing", why);
    }
    if spec.tables.len() > REGION_TABLES_MAX {
        bad("regions.tables", &format!("name at most {REGION_TABLES_MAX} tables"));
    }
    for table in spec.tables.keys().filter(|t| !t.contains('.') || t.contains(char::is_control)) {
        bad(
            &format!("regions.tables.{table:?}"),
            "use a schema-qualified table name, such as \"public.orders\"",
        );
    }
    for (table, rule) in &spec.tables {
        for (field, problem) in rule.problems() {
            bad(&format!("regions.tables.{table:?}.{field}"), &problem);
        }
    }
    let has_port = |address: &String| {
        address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
    };
    for (peer, addresses) in &spec.addresses {
        if addresses.is_empty() || !addresses.iter().all(has_port) {
            bad(
                &format!("regions.addresses.{peer}"),
                "list gateway addresses, such as [\"db1:6432\"]",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region() -> Document {
        let mut document = Document::default();
        document.regions.name = Some("us".to_owned());
        document.regions.database = Some("shop".to_owned());
        document.regions.peers.insert("eu-west".to_owned());
        document
    }

    fn wrong_fields(change: impl FnOnce(&mut Document)) -> Vec<String> {
        let mut document = region();
        change(&mut document);
        document.validate().into_iter().map(|problem| problem.field).collect()
    }

    #[test]
    fn settings_that_would_lose_changes_are_rejected() {
        assert!(wrong_fields(|_| {}).is_empty());
        for timing in [Timing::Async, Timing::SemiSync] {
            assert_eq!(wrong_fields(|d| d.timing = timing), ["timing"]);
        }
        assert_eq!(wrong_fields(|d| d.regions.name = Some("US".to_owned())), ["regions.name"]);
    }

    #[test]
    fn a_region_with_a_peer_keeps_its_identity() {
        let joined = region().regions;
        let alone = RegionsSpec { peers: BTreeSet::new(), ..joined.clone() };
        let renamed = RegionsSpec { name: Some("ap".to_owned()), ..joined.clone() };
        assert_eq!(check_kept(&alone, &RegionsSpec::default()), Ok(()));
        assert_eq!(check_kept(&joined, &joined), Ok(()));
        assert!(check_kept(&joined, &renamed).is_err());
        assert!(check_kept(&joined, &RegionsSpec::default()).is_err());
    }
}
