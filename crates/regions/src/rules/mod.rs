//! The decisions about conflicts. These modules are pure.
//!
//! Each key of a table holds the change with the greatest [`Version`]. That result does not depend
//! on the order or on repetitions, so streams and repairs can bring changes in any way.

use serde::{Deserialize, Serialize};

pub mod agreement;
pub mod conflict;
pub mod judge;
pub mod merge;
pub mod migration;
pub mod removal;
pub mod types;
pub mod unique;

/// The values of a row as text, in the order of the table's columns.
pub type Row = Vec<Option<String>>;

/// The version of a row, a tombstone or a part. The region's name decides between equal times. The
/// default is older than all others: PostgreSQL has no timestamp, or nothing is there.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    /// The commit timestamp in the region that made the change, in microseconds since 1970.
    pub at: i64,
    /// That region.
    pub region: String,
}

/// A key's row or tombstone, with its version.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct State {
    /// The version.
    pub version: Version,
    /// The row, unless it is deleted or has never existed.
    pub row: Option<Row>,
}
