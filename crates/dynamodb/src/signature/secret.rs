//! An access key's secret, and the signing key that derives from it.

use std::fmt;
use std::sync::{Mutex, PoisonError};

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// The secret of an access key. Reuse a `Secret`: it keeps its last signing key, whose derivation
/// is half of a signature's work.
pub struct Secret {
    text: String,
    /// A scope, and its signing key.
    last: Mutex<Option<(String, Hmac<Sha256>)>>,
}

impl Secret {
    pub fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), last: Mutex::default() }
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    /// The signing key for a scope, `DATE/REGION/dynamodb/aws4_request`.
    pub(super) fn signing_key(&self, scope: &str) -> Hmac<Sha256> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|(known, _)| known != scope);
        let derive = || {
            let first = keyed(&[b"AWS4", self.text.as_bytes()].concat());
            let next = |key: Hmac<_>, part| keyed(&key.chain_update(part).finalize().into_bytes());
            (scope.to_owned(), scope.split('/').fold(first, next))
        };
        last.get_or_insert_with(derive).1.clone()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secret").finish_non_exhaustive()
    }
}

fn keyed(key: &[u8]) -> Hmac<Sha256> {
    Hmac::new_from_slice(key).expect("HMAC accepts keys of any length")
}
