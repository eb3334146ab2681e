//! The costly statements of all nodes, and the transactions that have not ended.

mod rows;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;

use quorate_core::NodeId;
use quorate_core::state::WallMillis;
pub use rows::{STATEMENT_COLUMNS, TRANSACTION_COLUMNS};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::database::DATABASE;
use crate::endpoint::{BETWEEN_NODES, endpoints};

/// Statements that a node reports for each [`Order`].
pub const STATEMENTS_MAX: usize = 100;
/// Open transactions in a report.
pub const TRANSACTIONS_MAX: usize = 10;
/// How far a node's memory of statements and sessions reaches back.
pub const MINUTES_MAX: u32 = 60;

endpoints! {
    DATABASE;
    /// The costly statements of all nodes, and the oldest open transactions.
    ///
    /// The list is complete only if `problems` and `disabled` are empty.
    Queries: Get "/api/queries", QueriesQuery => QueriesReport, errors [409],
        example {"by": "wal", "minutes": 5};
    /// The same, with the statements' text. Changes nothing.
    QueryTexts: Post "/api/queries/statements", QueriesQuery => QueriesReport, errors [409],
        example {"by": "wal", "minutes": 5};
}

endpoints! {
    BETWEEN_NODES;
    /// This node's costliest statements in each order, and its oldest transactions.
    LocalQueries: Post "/api/queries/local", Window => QueriesReport, errors [503], example {};
}

/// The statements to list.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct QueriesQuery {
    /// The cost that counts.
    pub by: Order,
    /// Count the statements that ended in so many minutes, at most 60. With 0, count all since the
    /// last reset of `pg_stat_statements`.
    pub minutes: u32,
    /// The length of the list, at most 100.
    pub limit: usize,
    /// Only this node's PostgreSQL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

impl Default for QueriesQuery {
    fn default() -> Self {
        Self { by: Order::Time, minutes: MINUTES_MAX, limit: 10, node: None }
    }
}

/// What one node is asked for.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "QueriesWindow")]
pub struct Window {
    /// The last so many minutes. 0: since the last reset.
    pub minutes: u32,
    /// Whether the answer has the statements' text.
    pub has_texts: bool,
}

/// A kind of cost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "QueriesOrder")]
pub enum Order {
    /// The time of all calls.
    Time,
    /// The number of calls.
    Calls,
    /// The bytes read, from PostgreSQL's buffers or from files.
    Reads,
    /// The bytes of WAL, which all standbys must replay.
    Wal,
}

impl Order {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Time, Self::Calls, Self::Reads, Self::Wal];

    /// Its name in a sentence.
    pub fn word(self) -> &'static str {
        match self {
            Self::Time => "time",
            Self::Calls => "calls",
            Self::Reads => "reads",
            Self::Wal => "WAL",
        }
    }
}

/// What the calls of a statement have used together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "QueryCost")]
pub struct Cost {
    /// The calls that have succeeded.
    pub calls: u64,
    /// Their time, with waits for locks.
    pub time_us: u64,
    /// The rows that they have returned or changed.
    pub rows: u64,
    /// The pages that they have read.
    pub read_bytes: u64,
    /// Those of them that were not in PostgreSQL's buffers.
    pub uncached_bytes: u64,
    /// Their temporary files.
    pub temp_bytes: u64,
    /// Their WAL.
    pub wal_bytes: u64,
}

impl Cost {
    /// The figure that an order compares.
    pub fn by(&self, order: Order) -> u64 {
        match order {
            Order::Time => self.time_us,
            Order::Calls => self.calls,
            Order::Reads => self.read_bytes,
            Order::Wal => self.wal_bytes,
        }
    }

    /// Combines each figure with the other's.
    #[must_use]
    pub fn combined(self, other: Self, by: fn(u64, u64) -> u64) -> Self {
        Self {
            calls: by(self.calls, other.calls),
            time_us: by(self.time_us, other.time_us),
            rows: by(self.rows, other.rows),
            read_bytes: by(self.read_bytes, other.read_bytes),
            uncached_bytes: by(self.uncached_bytes, other.uncached_bytes),
            temp_bytes: by(self.temp_bytes, other.temp_bytes),
            wal_bytes: by(self.wal_bytes, other.wal_bytes),
        }
    }
}

impl AddAssign for Cost {
    fn add_assign(&mut self, other: Self) {
        *self = self.combined(other, u64::saturating_add);
    }
}

/// The statements of one or more nodes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct QueriesReport {
    /// The costliest first.
    pub statements: Vec<Statement>,
    /// The cost of all statements, also of those that are not listed.
    pub total: Cost,
    /// When each node's count begins.
    pub since: BTreeMap<NodeId, WallMillis>,
    /// Transactions that are older than two seconds, the oldest first.
    pub transactions: Vec<OpenTransaction>,
    /// The nodes without `pg_stat_statements`, and how to enable it.
    pub disabled: BTreeMap<NodeId, String>,
    /// Why something of a node is missing.
    pub problems: BTreeMap<NodeId, String>,
}

/// The statements of one role in one database that differ only in their constants.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CostlyStatement")]
pub struct Statement {
    /// Its `queryid`, as text because it has 64 bits.
    pub id: String,
    /// The database.
    pub database: String,
    /// The database role.
    pub role: String,
    /// The nodes that have run it.
    pub nodes: BTreeSet<NodeId>,
    /// Some applications that a sample has seen running it.
    pub applications: BTreeSet<String>,
    /// Its cost on those nodes.
    pub cost: Cost,
    /// Its first 1024 bytes. Needs the admin token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
}

/// A transaction that has not ended. Unknown texts are empty.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TransactionInProgress")]
pub struct OpenTransaction {
    /// The node that runs it.
    pub node: NodeId,
    /// Its server process, or 0 if it is prepared.
    pub pid: i32,
    /// The database.
    pub database: String,
    /// The database role.
    pub role: String,
    /// Its `application_name`, or else its `backend_type`.
    pub application: String,
    /// Its `state`, or `prepared`.
    pub state: String,
    /// What an active one waits for, such as `Lock: transactionid`.
    pub wait_event: String,
    /// Its age.
    pub age_ms: u64,
    /// The first 1024 bytes of its present or last statement. Needs the admin token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
}

impl QueriesReport {
    /// Sums up the reports of several nodes.
    pub fn merge(parts: impl IntoIterator<Item = Self>) -> Self {
        let mut all = Self::default();
        let mut statements = BTreeMap::<_, Statement>::new();
        for part in parts {
            all.total += part.total;
            all.since.extend(part.since);
            all.transactions.extend(part.transactions);
            all.disabled.extend(part.disabled);
            all.problems.extend(part.problems);
            for mut new in part.statements {
                let key = (new.id.clone(), new.database.clone(), new.role.clone());
                if let Some(known) = statements.remove(&key) {
                    new.cost += known.cost;
                    new.nodes.extend(known.nodes);
                    new.applications.extend(known.applications);
                    new.text = known.text.or(new.text);
                }
                statements.insert(key, new);
            }
        }
        all.transactions.sort_by_key(|it| Reverse(it.age_ms));
        all.transactions.truncate(TRANSACTIONS_MAX);
        Self { statements: statements.into_values().collect(), ..all }
    }

    /// The costliest statements that have such a cost at all.
    pub fn top(&self, by: Order, limit: usize) -> Vec<&Statement> {
        greatest(&self.statements, limit, |it| it.cost.by(by))
    }
}

/// The items with the greatest figures above 0, the greatest first.
pub fn greatest<T>(
    items: impl IntoIterator<Item = T>,
    limit: usize,
    figure: impl Fn(&T) -> u64,
) -> Vec<T> {
    let mut items: Vec<T> = items.into_iter().filter(|it| figure(it) > 0).collect();
    items.sort_by_key(|it| Reverse(figure(it)));
    items.truncate(limit);
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(node: &str, costs: &[(&str, u64, u64)]) -> QueriesReport {
        let statement = |&(id, time_us, wal_bytes): &(&str, u64, u64)| Statement {
            id: id.to_owned(),
            nodes: [node.parse().unwrap()].into(),
            cost: Cost { calls: 1, time_us, wal_bytes, ..Cost::default() },
            ..Statement::default()
        };
        let total = Cost { time_us: 10_000, ..Cost::default() };
        QueriesReport {
            statements: costs.iter().map(statement).collect(),
            total,
            ..Default::default()
        }
    }

    #[test]
    fn a_read_that_replicas_share_can_cost_more_than_a_write() {
        let writer = part("n1", &[("write", 5000, 9), ("read", 3000, 0)]);
        let all = QueriesReport::merge([writer, part("n2", &[("read", 3000, 0)])]);
        let ids = |by| Vec::from_iter(all.top(by, 5).iter().map(|it| it.id.as_str()));
        assert_eq!(ids(Order::Time), ["read", "write"]);
        assert_eq!(ids(Order::Wal), ["write"]);
        let cells = all.cells(all.top(Order::Time, 1)[0], Order::Time);
        assert_eq!(cells[..4], ["30 %", "6.0 ms", "2", "3.0 ms"]);
        assert!(cells.contains(&"n1, n2".to_owned()), "{cells:?}");
    }
}
