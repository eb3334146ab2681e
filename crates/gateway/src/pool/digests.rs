//! Digests of a session's settings that are known to show no change.
//!
//! PostgreSQL needs ten times as long to list its settings as to run a select by key. It can hash the
//! values of given names much faster. If an earlier listing has found nothing unknown beside the same
//! hash, the next one would not either.

use std::hash::{BuildHasher, Hash};
use std::rc::Rc;

use foldhash::HashSet;
use foldhash::quality::RandomState;

use crate::limits;

/// The setting `server_version`.
type ServerVersion = Box<[u8]>;

#[derive(Default)]
pub(crate) struct Digests {
    /// A version of PostgreSQL, and the settings that its sessions can change, with commas between.
    pub(crate) names: Option<(ServerVersion, Rc<[u8]>)>,
    /// The role may not read one of the settings, so every inspection lists them.
    pub(crate) is_refused: bool,
    verified: HashSet<u64>,
    hasher: RandomState,
}

impl Digests {
    /// `state` is the server's hash, with all that the gateway knows of the session's settings.
    pub(crate) fn is_verified(&self, state: impl Hash) -> bool {
        self.verified.contains(&self.hasher.hash_one(state))
    }

    pub(crate) fn insert(&mut self, state: impl Hash) {
        if self.verified.len() >= limits::SETTINGS_DIGESTS_MAX {
            self.verified.clear();
        }
        self.verified.insert(self.hasher.hash_one(state));
    }
}
