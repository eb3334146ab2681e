//! The load of each node's PostgreSQL, and its tables.

use std::collections::BTreeMap;

use quorate_core::NodeId;
use quorate_core::state::WallMillis;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Tag;
use crate::endpoint::{BETWEEN_NODES, endpoints};
use crate::queries::greatest;

/// Tables that a node reports for each [`TableOrder`].
pub const TABLES_MAX: usize = 20;
/// The length of an [`Interval`].
pub const INTERVAL_MS: u64 = 30_000;
/// Reading fewer rows than this in sequence costs little more than an index would.
pub const SCAN_ROWS_MIN: u64 = 1000;

pub(crate) const DATABASE: Tag =
    Tag { name: "database", about: "PostgreSQL's load, costly statements and tables." };

endpoints! {
    DATABASE;
    /// Each node's active sessions in the last hour, and its notable tables.
    DatabaseLoad: Get "/api/database", () => DatabaseReport, errors [];
}

endpoints! {
    BETWEEN_NODES;
    /// This node's active sessions and notable tables.
    LocalDatabaseLoad: Post "/api/database/local", () => NodeDatabase, errors [503];
}

/// The load and the tables of all nodes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct DatabaseReport {
    /// The end of the hour.
    pub at: WallMillis,
    /// The nodes that have answered.
    pub nodes: BTreeMap<NodeId, NodeDatabase>,
    /// The writer. Only it counts dead rows and vacuums.
    pub writer: Option<NodeId>,
    /// The terms that began in the hour.
    pub new_writers: Vec<NewWriter>,
    /// Why a node is missing.
    pub problems: BTreeMap<NodeId, String>,
}

/// The beginning of a term.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
pub struct NewWriter {
    /// Its time.
    pub at: WallMillis,
    /// Its writer.
    pub node: NodeId,
}

/// One node's part of the report.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeDatabase {
    /// The oldest first. Intervals without a sample are missing.
    pub intervals: Vec<Interval>,
    /// The applications that were active most, the busiest first.
    pub applications: Vec<ApplicationLoad>,
    /// The largest tables, those with most dead rows, and the most scanned ones.
    pub tables: Vec<Table>,
    /// The databases in use whose tables this node could not read yet.
    pub unread_databases: usize,
}

/// Half a minute of samples.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SessionsInterval")]
pub struct Interval {
    /// Its beginning.
    pub at: WallMillis,
    /// The mean number of active sessions, by what they waited for.
    pub sessions: BTreeMap<Wait, f64>,
}

/// What an active session waits for.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "SessionWait")]
pub enum Wait {
    /// Nothing, or a processor.
    Cpu,
    /// A file.
    Disk,
    /// A lock of another transaction.
    Lock,
    /// The standbys that must hold its commit.
    Standbys,
    /// Its client.
    Client,
    /// One of PostgreSQL's internal locks, a parallel worker or a timer.
    #[serde(other)]
    Other,
}

impl Wait {
    /// All of them.
    pub const ALL: [Self; 6] =
        [Self::Cpu, Self::Disk, Self::Lock, Self::Standbys, Self::Client, Self::Other];

    /// Its name in a sentence.
    pub fn word(self) -> &'static str {
        match self {
            Self::Cpu => "processor",
            Self::Disk => "disk",
            Self::Lock => "locks",
            Self::Standbys => "standbys",
            Self::Client => "client",
            Self::Other => "other",
        }
    }
}

/// The active sessions of one application.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ApplicationLoad {
    /// Its `application_name`, or else its `backend_type`.
    pub application: String,
    /// The database.
    pub database: String,
    /// The database role.
    pub role: String,
    /// How long they were active together, by the samples.
    pub active_ms: u64,
    /// Their most frequent wait.
    pub wait: Wait,
}

/// A table, a partition or a materialized view. Counts begin at the node's last reset of statistics.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TableStatistics")]
pub struct Table {
    /// The database.
    pub database: String,
    /// The schema.
    pub schema: String,
    /// Its name.
    pub name: String,
    /// When the node has read these figures.
    pub read_at: WallMillis,
    /// As `pg_table_size`.
    pub table_bytes: u64,
    /// As `pg_indexes_size`.
    pub index_bytes: u64,
    /// `n_live_tup`.
    pub live_rows: u64,
    /// `reltuples`, which outlasts a failover.
    pub planned_rows: u64,
    /// `n_dead_tup`.
    pub dead_rows: u64,
    /// `seq_scan`.
    pub scans: u64,
    /// `seq_tup_read`.
    pub scanned_rows: u64,
    /// `idx_scan`.
    pub index_scans: u64,
    /// `last_vacuum`.
    pub vacuumed_at: Option<WallMillis>,
    /// `last_autovacuum`.
    pub autovacuumed_at: Option<WallMillis>,
    /// Whether autovacuum is on, for the server and for this table.
    pub has_autovacuum: bool,
}

/// What makes a table notable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableOrder {
    /// Its size with indexes.
    Size,
    /// Its dead rows.
    DeadRows,
    /// The rows of its sequential scans, unless those are short.
    Scans,
}

impl TableOrder {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Size, Self::DeadRows, Self::Scans];
}

impl Table {
    /// The figure that an order compares.
    pub fn by(&self, order: TableOrder) -> u64 {
        match order {
            TableOrder::Size => self.table_bytes + self.index_bytes,
            TableOrder::DeadRows => self.dead_rows,
            TableOrder::Scans if self.scanned_rows / self.scans.max(1) < SCAN_ROWS_MIN => 0,
            TableOrder::Scans => self.scanned_rows,
        }
    }

    /// What identifies it.
    pub fn key(&self) -> [&str; 3] {
        [&self.database, &self.schema, &self.name]
    }
}

impl DatabaseReport {
    /// The most notable tables: with the writer's figures, and the scans of all nodes.
    pub fn top(&self, by: TableOrder, limit: usize) -> Vec<Table> {
        let mut nodes = Vec::from_iter(&self.nodes);
        nodes.sort_by_key(|(name, _)| Some(**name) != self.writer);
        // A former writer keeps the counts of its term.
        nodes.retain(|(name, _)| by != TableOrder::DeadRows || Some(**name) == self.writer);
        let mut tables = BTreeMap::new();
        for table in nodes.into_iter().flat_map(|(_, node)| &node.tables) {
            let add = |known: &mut Table| {
                known.scans += table.scans;
                known.scanned_rows += table.scanned_rows;
                known.index_scans += table.index_scans;
            };
            tables.entry(table.key()).and_modify(add).or_insert_with(|| table.clone());
        }
        greatest(tables.into_values(), limit, |it| it.by(by))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scans_of_all_nodes_count_and_dead_rows_of_the_writer() {
        let node = |name: &str, dead_rows, scanned_rows| {
            let table = Table { dead_rows, scanned_rows, scans: 1, ..Table::default() };
            (name.parse().unwrap(), NodeDatabase { tables: vec![table], ..Default::default() })
        };
        let nodes = [node("n1", 70, 9000), node("n2", 5, 1000)].into();
        let mut report = DatabaseReport { nodes, writer: "n2".parse().ok(), ..Default::default() };
        assert_eq!(report.top(TableOrder::Scans, 1)[0].scanned_rows, 10_000);
        assert_eq!(report.top(TableOrder::DeadRows, 1)[0].dead_rows, 5);
        report.writer = None;
        assert!(report.top(TableOrder::DeadRows, 1).is_empty());
    }
}
