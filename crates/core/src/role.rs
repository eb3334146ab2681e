//! Roles of copies, and the server settings that follow from them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The purpose of a node's copy of the database.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Default,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// A copy that may become the writer.
    #[default]
    Ha,
    /// Serves reads; never part of a commit set.
    Read,
    /// Serves long reads that request this role. Such reads may delay replay, for a limited time.
    Reporting,
    /// Serves reads that request this role and may delay replay without limit.
    Analytics,
    /// Replays WAL a fixed time later, and so still has recently deleted data.
    Delayed,
    /// A distant copy, for the loss of all others.
    Dr,
}

/// Settings of a standby's server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Preset {
    /// Whether the writer keeps dead rows that a query here may still read
    /// (`hot_standby_feedback`).
    pub feedback: bool,
    /// Milliseconds by which a query here may delay replay (`max_standby_streaming_delay`). `None`:
    /// no limit.
    pub conflict_delay_ms: Option<u64>,
    /// Milliseconds after which a statement here is cancelled (`statement_timeout`). 0: never.
    pub statement_timeout_ms: u64,
    /// Benefits and costs of the role, as one sentence.
    pub trade_off: &'static str,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 6] =
        [Self::Ha, Self::Read, Self::Reporting, Self::Analytics, Self::Delayed, Self::Dr];

    /// The name in the cluster document.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ha => "ha",
            Self::Read => "read",
            Self::Reporting => "reporting",
            Self::Analytics => "analytics",
            Self::Delayed => "delayed",
            Self::Dr => "dr",
        }
    }

    /// Finds a role by its name.
    pub fn from_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.as_str() == word)
    }

    /// Whether reads that request no role may go to such a copy.
    pub fn serves_anybody(self) -> bool {
        matches!(self, Self::Ha | Self::Read)
    }

    /// Whether any reads may go to such a copy. A delayed copy shows old data on purpose.
    pub fn serves(self) -> bool {
        self != Self::Delayed
    }

    /// The server settings of this role. The cluster document can override them for a node.
    pub fn preset(self) -> Preset {
        const SECOND: u64 = 1000;
        match self {
            Self::Ha => Preset {
                feedback: false,
                conflict_delay_ms: Some(SECOND),
                statement_timeout_ms: 0,
                trade_off: "replay has priority, for a quick failover: PostgreSQL cancels a \
                            statement that delays replay by a second. The gateway repeats the \
                            statement elsewhere if safe",
            },
            Self::Read => Preset {
                feedback: true,
                conflict_delay_ms: Some(5 * SECOND),
                statement_timeout_ms: 0,
                trade_off: "replay rarely cancels statements, because the writer keeps dead rows \
                            while the statements run; the writer's tables can grow",
            },
            Self::Reporting => Preset {
                feedback: false,
                conflict_delay_ms: Some(10 * 60 * SECOND),
                statement_timeout_ms: 60 * 60 * SECOND,
                trade_off: "a statement may delay replay by ten minutes, which makes reads stale. \
                            Statements time out after an hour. The writer keeps no dead rows",
            },
            Self::Analytics => Preset {
                feedback: false,
                conflict_delay_ms: None,
                statement_timeout_ms: 0,
                trade_off: "replay cancels no statement, so replication lag can equal the longest \
                            statement's run time; the writer keeps no dead rows",
            },
            Self::Delayed => Preset {
                feedback: false,
                conflict_delay_ms: None,
                statement_timeout_ms: 0,
                trade_off: "this standby replays WAL late on purpose, so gateways send it no \
                            reads. The standby's disk must hold the WAL of the whole delay",
            },
            Self::Dr => Preset {
                feedback: false,
                conflict_delay_ms: Some(30 * SECOND),
                statement_timeout_ms: 0,
                trade_off: "commits never wait for this standby, which can therefore lack the \
                            newest commits. The standby becomes the writer only through `quorate \
                            recover`",
            },
        }
    }
}

impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}
