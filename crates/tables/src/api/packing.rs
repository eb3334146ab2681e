//! Chooses the stored form of a write to a `latest` table.
//!
//! Older releases cannot read the packed form. So a cluster begins to use it only when an item
//! needs it, and consensus rejects that step until all nodes are upgraded.

use quorate_core::tables::TablesChange;
use quorate_dynamodb::{Edit, Error, Kind, Value};

use super::Service;
use crate::cluster::Rejection;
use crate::limits;

impl Service {
    /// Whether to pack an item whose flat form would spend `repeated` bytes on the names of sets.
    pub(super) async fn packs(&self, repeated: usize) -> Result<bool, Error> {
        if repeated <= limits::REPEATED_BYTES_PACKED {
            return Ok(false);
        }
        if self.node.state().tables.packs_sets {
            return Ok(true);
        }
        let needs = "the item has a large set with a long name, which needs a newer storage format";
        match self.node.cluster.propose(TablesChange::PackSets).await {
            Ok(()) => Ok(true),
            Err(_) if repeated <= limits::REPEATED_BYTES_MAX => Ok(false),
            Err(Rejection::Refused(because)) => {
                Err(Error::validation(format!("{needs}: {because}")))
            }
            Err(Rejection::Unavailable(because)) => Err(Error::new(
                Kind::ServiceUnavailable,
                format!("{needs}. The request changed nothing: try again. The cause: {because}"),
            )),
        }
    }
}

/// The bytes that the flat form spends on an attribute's name, if its value is a set.
pub(super) fn repeated_bytes((name, value): (&String, &Value)) -> usize {
    let elements = match value {
        Value::SS(set) => set.len(),
        Value::NS(set) => set.len(),
        Value::BS(set) => set.len(),
        _ => 0,
    };
    name.len() * elements
}

pub(super) fn repeated_by_edit(edit: &Edit) -> usize {
    match edit {
        Edit::Set(name, value) | Edit::Add(name, value) | Edit::Delete(name, value) => {
            repeated_bytes((name, value))
        }
        Edit::Remove(_) => 0,
    }
}
