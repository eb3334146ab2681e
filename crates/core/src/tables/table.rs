//! The definition of a quorum table.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A quorum table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// Never reused, so a new table of the same name starts empty.
    pub id: u32,
    /// Milliseconds since 1970.
    pub created: u64,
    /// The partition key.
    pub hash: KeyAttribute,
    /// The sort key.
    pub range: Option<KeyAttribute>,
    /// The rule that resolves concurrent writes to an item.
    pub kind: TableKind,
    /// Copies of each item.
    pub n: u8,
    /// Copies that must confirm a write.
    pub w: u8,
    /// Copies that must answer a read.
    pub r: u8,
    /// Whether a hint counts as a confirmation.
    pub sloppy: bool,
    /// The attribute that holds an item's expiry time.
    pub time_to_live: Option<String>,
    /// Read and write capacity, which Quorate only reports back.
    pub throughput: Option<(u64, u64)>,
    /// The application's own tags.
    pub tags: BTreeMap<String, String>,
}

/// An attribute of a table's key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyAttribute {
    /// The attribute's name.
    pub name: String,
    /// `S`, `N` or `B`.
    pub kind: String,
}

/// The rule that resolves concurrent writes to an item.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum TableKind {
    /// The latest write of each attribute wins.
    #[default]
    Latest,
    /// Concurrent values stay until an application merges them.
    KeepAll,
    /// The copies agree on the order of all operations.
    Conditional,
}

impl TableKind {
    /// The kind's name in tags and in the status.
    pub fn name(self) -> &'static str {
        match self {
            Self::Latest => "latest",
            Self::KeepAll => "keep-all",
            Self::Conditional => "conditional",
        }
    }
}

impl Table {
    /// More than half of the copies.
    pub fn majority(&self) -> u8 {
        majority(self.n)
    }

    /// The smallest read quorum that overlaps every confirmed write. A request may lower W to a
    /// majority, so a higher W does not reduce this number.
    pub fn overlap(&self) -> u8 {
        self.n + 1 - self.w.min(self.majority())
    }
}

/// More than half of `n` copies.
pub fn majority(n: u8) -> u8 {
    n / 2 + 1
}
