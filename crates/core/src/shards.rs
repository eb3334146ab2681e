//! A database that Citus shards over several clusters, as each cluster's replicated state has it.
//!
//! Each cluster is one *group*. The coordinator owns the [`Roster`], and the workers keep copies of
//! it, so that every group can reach every other. Where the shards are is Citus's business.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Secret;
use crate::document::{Document, Level, Timing};
use crate::finding::Finding;
use crate::gateway::{Consistency, PoolRule};
use crate::state::Pins;

/// The area of findings.
pub const AREA: &str = "shards";
/// The name of the coordinator's group.
pub const COORDINATOR: &str = "coordinator";
/// Most groups. Each data node keeps a connection to each data node of the others.
pub const GROUPS_MAX: usize = 33;
/// A pool that never queues.
const POOL_SIZE: u32 = 10_000;

/// The setting that loads Citus.
pub const PRELOAD: &str = "shared_preload_libraries";

/// This cluster's part in a sharded database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shards {
    /// The number of the event that changed this record last.
    pub revision: u64,
    /// The database, which has the same name in all groups.
    pub database: String,
    /// This cluster's group.
    pub group: String,
    /// A token with which this cluster proves itself to the others.
    pub key: Secret,
    /// All groups.
    pub roster: Roster,
    /// Whether the data was restored. The group then exchanges no SQL with the others, because Citus
    /// would decide prepared transactions by records from another moment.
    pub is_held: bool,
}

/// The groups of one database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    /// Grows with each change.
    pub version: u64,
    /// The groups by name.
    pub groups: BTreeMap<String, Group>,
}

/// One cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Its ID.
    pub cluster: String,
    /// SHA-256 of its CA's certificate.
    pub fingerprint: [u8; 32],
    /// The same of its other CA, during a rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second_fingerprint: Option<[u8; 32]>,
    /// The hash of its [`Shards::key`].
    pub key_hash: String,
    /// The hash of the token that it has used up, with which it may repeat an interrupted join.
    pub token_hash: String,
    /// The link ports of its data nodes.
    pub links: Vec<String>,
    /// How far Citus has it.
    pub stage: Stage,
}

/// How far Citus has a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ShardGroupStage")]
pub enum Stage {
    /// The coordinator is adding it.
    #[default]
    Joining,
    /// It takes shards.
    Active,
    /// Its shards are moving away.
    Draining,
    /// The same, with each shard's writes blocked while it moves.
    DrainingBlocked,
}

impl Group {
    /// Its CAs.
    pub fn pins(&self) -> Pins {
        Pins { signing: self.fingerprint, second: self.second_fingerprint }
    }
}

impl Shards {
    /// Whether this cluster is the coordinator.
    pub fn is_coordinator(&self) -> bool {
        self.group == COORDINATOR
    }

    /// A worker's last pool rule. In a full pool, `COMMIT PREPARED` would queue behind the transactions
    /// that wait for its locks. The coordinator's pools limit the load.
    pub fn pool_rule(&self) -> Option<PoolRule> {
        let database = vec![self.database.clone()];
        (!self.is_coordinator()).then(|| PoolRule {
            database,
            size: Some(POOL_SIZE),
            ..PoolRule::default()
        })
    }
}

/// The key of a worker's token in [`crate::State::tokens`]. No node can join with such a token.
pub fn worker_token(hash: &str) -> String {
    format!("worker:{hash}")
}

/// Whether a list of libraries has Citus.
pub fn names_citus(libraries: &str) -> bool {
    let mut files =
        libraries.split(',').filter_map(|path| path.trim_matches([' ', '"']).rsplit('/').next());
    files.any(|file| matches!(file, "citus" | "citus.so"))
}

/// A setting's value, however its name is spelled.
pub fn setting<'a>(parameters: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    parameters
        .iter()
        .find(|(key, _)| key.eq_ignore_ascii_case(name))
        .map(|(_, value)| value.as_str())
}

/// Whether these settings load Citus.
pub fn preloads_citus(parameters: &BTreeMap<String, String>) -> bool {
    setting(parameters, PRELOAD).is_some_and(names_citus)
}

/// `max_worker_processes` for Citus's daemons, the rebalancer, and the subscriptions of moves.
pub(crate) const WORKERS: u32 = 24;

/// Adds the settings that Citus needs, if it is loaded and users have not chosen them.
pub fn add_defaults(parameters: &mut BTreeMap<String, String>) {
    if !preloads_citus(parameters) {
        return;
    }
    let connections =
        setting(parameters, "max_connections").and_then(|it| it.trim().parse::<u32>().ok());
    let prepared = connections.unwrap_or(100).saturating_mul(2).to_string();
    let workers = WORKERS.to_string();
    for (name, value) in [
        // Citus would choose this too, but Quorate must know it to start a standby.
        ("max_prepared_transactions", prepared.as_str()),
        ("max_worker_processes", workers.as_str()),
        ("max_logical_replication_workers", "12"),
        // Prepared transactions of a lost writer keep their rows locked until then.
        ("citus.recover_2pc_interval", "2s"),
        ("citus.enable_statistics_collection", "off"),
        // With `require`, CREATE EXTENSION would change the writer by ALTER SYSTEM. Sockets ignore it.
        ("citus.node_conninfo", "sslmode=verify-full"),
    ] {
        if setting(parameters, name).is_none() {
            parameters.insert(name.to_owned(), value.to_owned());
        }
    }
}

/// The settings and states that break Citus's guarantees, or its service.
pub fn findings(shards: &Shards, document: &Document) -> Vec<Finding> {
    let (group, gateway, mut all) = (&shards.group, &document.gateway, Vec::new());
    if matches!(document.timing, Timing::Async | Timing::SemiSync)
        || document.level == Level::Received
    {
        let sentence = format!(
            "a failover of group {group} can lose commits, and so a part of a transaction across shards"
        );
        all.push(
            Finding::new(AREA, "shards-timing", sentence)
                .remedy("Use the timing quorum or sync, and the level flushed or applied"),
        );
    }
    let is_weak = |level| !matches!(level, Consistency::Strong | Consistency::Fresh);
    let names = |pattern: &String| {
        pattern
            .strip_suffix('*')
            .map_or(*pattern == shards.database, |start| shards.database.starts_with(start))
    };
    let rules = gateway.pools.iter().filter(|rule| rule.database.iter().any(names));
    let mut levels = rules.filter_map(|rule| rule.consistency).chain([gateway.consistency]);
    if shards.is_coordinator() && gateway.split && levels.any(is_weak) {
        let sentence = "the coordinator's replicas answer reads, and a late one looks for a moved shard in its former place";
        all.push(
            Finding::new(AREA, "shards-consistency", sentence)
                .remedy("Set gateway.consistency, and that of pool rules, to strong or fresh"),
        );
    }
    if shards.is_held {
        let sentence =
            format!("group {group} was restored, and exchanges no queries with the others");
        let remedy = "Restore all groups to the same point, then run `quorate shards resume` in the coordinator";
        all.push(Finding::new(AREA, "shards-held", sentence).remedy(remedy).critical());
    }
    all.into_iter().map(|finding| finding.about(group)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn citus_gets_defaults_that_users_can_override() {
        let with = |libraries: &str| {
            let given = [
                (PRELOAD, libraries),
                ("Max_Connections", "300"),
                ("CITUS.recover_2pc_interval", "9s"),
            ];
            let mut all = given.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            add_defaults(&mut all);
            all
        };
        assert_eq!(with("citus_columnar, pg_cron").len(), 3);
        let all = with("\"$libdir/citus\", pg_cron");
        assert_eq!(all["max_prepared_transactions"], "600");
        assert!(!all.contains_key("citus.recover_2pc_interval"));
    }

    #[test]
    fn settings_that_break_guarantees_are_found() {
        let ids = |group: &str, document: &Document| {
            let (database, group, key, roster) =
                ("shop".into(), group.into(), Secret::default(), Roster::default());
            let shards = Shards { revision: 0, database, group, key, roster, is_held: false };
            findings(&shards, document).into_iter().map(|it| it.id).collect::<Vec<_>>().join(" ")
        };
        let weak = |database: &str| PoolRule {
            database: vec![database.into()],
            consistency: Some(Consistency::Eventual),
            ..PoolRule::default()
        };
        let mut document = Document::default();
        (document.gateway.consistency, document.gateway.pools) =
            (Consistency::Strong, vec![weak("other")]);
        assert_eq!(ids(COORDINATOR, &document), "");
        (document.timing, document.gateway.pools) = (Timing::SemiSync, vec![weak("sh*")]);
        assert_eq!(ids(COORDINATOR, &document), "shards-timing shards-consistency");
        assert_eq!(ids("w1", &document), "shards-timing");
    }
}
