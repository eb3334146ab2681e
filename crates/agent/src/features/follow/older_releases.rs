//! Works with a cluster of an older release.
//!
//! Compares the documents of a leader and its follower while one has nodes of release 0.3.0. The
//! follower gets no changes then, so a change of the lead could bring back a role that was barred.

use std::collections::BTreeMap;

use quorate_core::state::{Partner, State};
use serde_json::json;

use super::Following;

/// A hash of each part of the document that applications notice, by the part's name.
pub(super) fn hashes(state: &State) -> BTreeMap<String, u32> {
    let Some(newest) = state.documents.back() else { return BTreeMap::new() };
    let it = newest.document.gateway.without_secrets();
    let parts = [
        ("access rules", json!([it.access, it.maps, it.ldap, it.client_ca, it.client_crl])),
        ("PostgreSQL settings", json!(newest.document.postgresql)),
    ];
    let hash = |part: serde_json::Value| crc32c::crc32c(part.to_string().as_bytes());
    parts.into_iter().map(|(name, part)| (name.to_owned(), hash(part))).collect()
}

/// The parts that both clusters report, and that differ.
pub(super) fn differing(state: &State, theirs: &BTreeMap<String, u32>) -> Vec<String> {
    let differs = |(name, ours): &(String, u32)| theirs.get(name).is_some_and(|it| it != ours);
    hashes(state).into_iter().filter(differs).map(|(name, _)| name).collect()
}

/// Whether a cluster answers as release 0.3.0 does.
pub fn is_older(following: &Following, other: &Partner) -> bool {
    following.remote_status(other).is_some_and(|(remote, _)| remote.mirror.is_none())
}
