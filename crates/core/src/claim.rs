//! What the headline "All is well" claims. [`crate::findings::claims`] judges each claim.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Commits succeed.
pub const COMMITS: &str = "commits";
/// Clients are served.
pub const CLIENTS: &str = "clients";
/// Another node can take over from the writer.
pub const TAKEOVER: &str = "takeover";
/// The data survives the loss of a zone.
pub const ZONES: &str = "zones";
/// The archive is readable, and has no gap.
pub const ARCHIVE: &str = "archive";

/// What the evidence says about a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ClaimVerdict")]
pub enum Verdict {
    /// A recent check has shown that it holds.
    Confirmed,
    /// It does not hold.
    Refuted,
    /// No recent check has a result. If that lasts, a finding reports the check's error.
    Unknown,
}

/// One of the claims that apply to a cluster. A single node, for example, claims no takeover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Claim {
    /// `commits`, `clients`, `takeover`, `zones` or `archive`.
    pub id: String,
    /// Whether it holds.
    pub verdict: Verdict,
    /// The reason for the verdict, as a clause.
    pub evidence: String,
}

impl Claim {
    /// The claim as a clause.
    pub fn words(&self) -> &str {
        match self.id.as_str() {
            COMMITS => "commits succeed",
            CLIENTS => "clients are served",
            TAKEOVER => "another node can take over",
            ZONES => "the data survives the loss of a zone",
            ARCHIVE => "the archive is readable and has no gap",
            of_a_later_release => of_a_later_release,
        }
    }
}

impl Verdict {
    /// The verdict's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Confirmed => "confirmed",
            Self::Refuted => "refuted",
            Self::Unknown => "unknown",
        }
    }
}
