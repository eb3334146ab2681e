//! Reads node names in requests. Rejects an empty name, which [`NodeId`] accepts between nodes.

use quorate_core::NodeId;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

/// Reads a node's name.
pub fn required<'de, D: Deserializer<'de>>(given: D) -> Result<NodeId, D::Error> {
    NodeId::new(&String::deserialize(given)?).map_err(D::Error::custom)
}

/// Reads an optional node name.
pub fn optional<'de, D: Deserializer<'de>>(given: D) -> Result<Option<NodeId>, D::Error> {
    let name = Option::<String>::deserialize(given)?;
    name.map(|name| NodeId::new(&name)).transpose().map_err(D::Error::custom)
}
