//! A node's report while it takes a backup.

use serde::{Deserialize, Serialize};

use super::BackupId;

/// A backup that a node is taking now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Copying {
    /// The backup's name.
    pub backup: BackupId,
    /// Bytes of the database that were read.
    pub done: u64,
    /// Bytes of the database, as PostgreSQL estimates them; 0 until there is an estimate.
    pub total: u64,
}

/// A node's report on its part in the cluster's backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BackupFacts {
    /// The node's [`Head::host`](super::Head::host).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
}

impl BackupFacts {
    /// Whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
