//! Derives the secrets of access keys from the cluster's key, so that no node stores them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_core::State;
use quorate_dynamodb::Secret;
use ring::hmac;

/// The secret of an access key.
pub fn secret(state: &State, key_id: &str) -> String {
    let ca = state.ca_of_access_key(key_id);
    STANDARD.encode(&derive(&ca.key, &[b"access key ", key_id.as_bytes()]).as_ref()[..30])
}

/// A value that only members of the cluster can compute.
pub(super) fn derive(ca_key: &str, parts: &[&[u8]]) -> hmac::Tag {
    let mut context =
        hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, ca_key.as_bytes()));
    parts.iter().for_each(|part| context.update(part));
    context.sign()
}

/// Secrets that requests have used under one state: at most one for each of its access keys.
#[derive(Default)]
pub(super) struct Secrets(Mutex<(Weak<State>, ByKeyId)>);

type ByKeyId = BTreeMap<String, Arc<Secret>>;

impl Secrets {
    /// The secret of an access key. `None` if the key is unknown or revoked.
    pub(super) fn get(&self, state: &Arc<State>, key_id: &str) -> Option<Arc<Secret>> {
        let (of, known) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if of.as_ptr() != Arc::as_ptr(state) {
            *of = Arc::downgrade(state);
            known.clear();
        }
        if !known.contains_key(key_id) && state.tables.keys.contains_key(key_id) {
            known.insert(key_id.to_owned(), Arc::new(Secret::new(secret(state, key_id))));
        }
        known.get(key_id).cloned()
    }
}
