//! A region as its writer sees it. Times are milliseconds since 1970.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A region as its writer sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RegionReport {
    /// The region's name.
    pub name: String,
    /// The database that regions exchange.
    pub database: String,
    /// Whether the region takes writes to the exchanged tables.
    pub stage: RegionStage,
    /// A problem of the whole region, with its remedy.
    pub problem: Option<String>,
    /// The tables that regions exchange, each with its rule in words.
    pub tables: BTreeMap<String, String>,
    /// The document's tables whose rule is not in force, each with the reason.
    pub refused: BTreeMap<String, String>,
    /// The database's other tables, at most [`crate::limits::REGION_LOCAL_TABLES_SHOWN`].
    pub local_tables: BTreeSet<String>,
    /// The other regions.
    pub peers: BTreeMap<String, PeerReport>,
    /// The regions that an operator has removed.
    pub removed: BTreeMap<String, Removal>,
    /// Conflicts in the last 24 hours.
    pub conflicts_today: u64,
    /// Conflicts that wait for an operator's decision in this region.
    pub conflicts_open: u64,
    /// Rows in `quorate.parked`.
    pub parked: u64,
    /// Foreign keys that rows violate, with the number of such rows at the last comparison.
    pub orphans: BTreeMap<String, u64>,
    /// Tables whose keys a sequence may give, with the number of keys that this region and another one
    /// have both inserted in the last 24 hours.
    pub key_collisions: BTreeMap<String, u64>,
    /// For each other region: the objects whose definitions differed at the last comparison.
    pub differences: BTreeMap<String, Vec<String>>,
    /// The work that follows the copy of rows, such as "building the indexes of public.orders".
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finishing: Option<String>,
    /// The materialized views that the join could not fill, and that nobody has refreshed since.
    pub unfilled_views: Vec<String>,
    /// Set if the regions exchange whole schemas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schemas: Option<SchemaReport>,
}

/// The schemas whose tables and schema changes regions exchange.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "RegionSchemas")]
pub struct SchemaReport {
    /// The schemas.
    pub names: BTreeSet<String>,
    /// The schema region: the only region that accepts schema changes.
    pub region: String,
    /// The number of the last schema change that this region has.
    pub changes: u64,
    /// Whether `quorate region migrate` is under way, as far as this region knows.
    pub is_migrating: bool,
    /// Whether this region holds writes to the exchanged tables, because of a migration.
    pub is_holding: bool,
    /// The number of tables whose rule discards one of two concurrent changes.
    pub discarding_tables: u64,
}

/// Whether a region takes writes to the exchanged tables.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RegionStage {
    /// The writer has not read the region's state yet.
    #[default]
    Starting,
    /// The region copies the other regions' rows, and rejects writes.
    Joining,
    /// The region takes writes.
    Active,
    /// The other regions have removed this one, so it rejects writes.
    Removed,
}

/// The stream from another region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "RegionPeer")]
pub struct PeerReport {
    /// Why the stream does not run now. Quorate keeps trying.
    pub problem: Option<String>,
    /// Replication lag: the age of the peer's last applied heartbeat, by the peer's clock. The peer
    /// sends one each second. `None`: no heartbeat has arrived yet.
    pub lag_ms: Option<u64>,
    /// How far the peer's clock is ahead of this region's. Negative: behind.
    pub clock_ahead_ms: Option<i64>,
    /// Tables that this region must still copy from the peer, because the stream began later than
    /// their changes.
    pub tables_to_copy: u64,
    /// Rows that the running copy or comparison has read.
    pub rows_read: u64,
    /// When the last comparison of all tables with the peer began.
    pub compared_at: Option<u64>,
    /// Rows that differed in this comparison, and that Quorate has repaired.
    pub repaired: u64,
}

/// A region that an operator has removed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "RegionRemoval")]
pub struct Removal {
    /// The region that owns its rows now.
    pub heir: String,
    /// Its later commits may be missing. `None`: all its commits may be missing.
    pub complete_until: Option<u64>,
    /// Whether the remaining regions have exchanged what they had received. Only then does the
    /// heir write its rows.
    pub is_done: bool,
}
