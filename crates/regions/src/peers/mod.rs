//! The other regions: how they join, how this region follows them, and how they are removed.

use serde::{Deserialize, Serialize};

use crate::rules::removal::{Record, Step};

mod catch_up;
mod commands;
mod follow;
mod join;
mod offer;
mod schemas;
mod seal;
mod supervise;
mod token;

pub use join::Invitation;
pub use offer::Offer;
pub(crate) use supervise::supervise;
pub use token::Token;

/// A region in the list that every region keeps, and that peers learn from each other.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    name: String,
    /// The cluster's ID.
    cluster: String,
    /// The offset of its sequences.
    number: u32,
    gateways: Vec<String>,
    /// The SCRAM verifier of the password with which it logs in at all other regions.
    verifier: String,
    /// Set once the region is removed.
    heir: Option<String>,
    removal: Option<Step>,
    /// The time before which a remaining region has all changes of the removed one.
    #[serde(default)]
    complete_until: i64,
}

impl Member {
    fn removal(&self) -> Option<Record<'_>> {
        Some(Record { heir: self.heir.as_deref()?, step: self.removal? })
    }
}
