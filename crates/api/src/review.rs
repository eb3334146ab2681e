//! The checklist of `quorate review`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::endpoint::{LOOK, endpoints};

endpoints! {
    LOOK;
    /// The checklist: what is proved, refuted or unknown.
    Review: Get "/api/review", () => Vec<Item>, errors [];
}

/// The result of an item.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ReviewVerdict")]
pub enum Verdict {
    /// The requirement is not met.
    Refuted,
    /// There is no evidence.
    Unknown,
    /// The requirement is met.
    Proved,
}

/// One item of the checklist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ReviewItem")]
pub struct Item {
    /// A stable name.
    pub id: String,
    /// The requirement.
    pub title: String,
    /// Whether the requirement is met.
    pub verdict: Verdict,
    /// The evidence for the verdict.
    pub evidence: String,
    /// The recommended action. Empty if none is needed.
    pub todo: String,
}
