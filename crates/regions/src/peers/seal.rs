//! Seals this region's password with the cluster's secret, which is in no database. Dumps and roles
//! that read all tables then cannot log in at other regions. This module is pure.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;

/// Begins a sealed password. Plain ones have no colon.
const PREFIX: &str = "sealed:";

/// The stored form of a password, unless it is sealed already. `verifier` is unique to the password.
pub(super) fn seal(password: &str, secret: &str, verifier: &str) -> Option<String> {
    if password.starts_with(PREFIX) {
        return None;
    }
    let sealed = mask(password.as_bytes(), secret, verifier)?;
    Some(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(sealed)))
}

/// The password from its stored form, which may be plain. `None` if another secret has sealed it.
pub(super) fn open(stored: &str, secret: &str, verifier: &str) -> Option<String> {
    let Some(sealed) = stored.strip_prefix(PREFIX) else { return Some(stored.to_owned()) };
    let password = mask(&URL_SAFE_NO_PAD.decode(sealed).ok()?, secret, verifier)?;
    URL_SAFE_NO_PAD.decode(&password).ok().and(String::from_utf8(password).ok())
}

fn mask(bytes: &[u8], secret: &str, verifier: &str) -> Option<Vec<u8>> {
    let key = hmac::Key::new(hmac::HMAC_SHA512, secret.as_bytes());
    let pad = hmac::sign(&key, format!("region password {verifier}").as_bytes());
    Some(pad.as_ref().get(..bytes.len())?.iter().zip(bytes).map(|(a, b)| a ^ b).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_secret_opens_a_password() {
        let password = URL_SAFE_NO_PAD.encode([7; crate::limits::PASSWORD_BYTES]);
        let sealed = seal(&password, "secret", "v").unwrap();
        assert!(!sealed.contains(&password) && seal(&sealed, "secret", "v").is_none());
        assert_eq!(open(&sealed, "secret", "v"), Some(password.clone()));
        assert_eq!(open(&sealed, "other", "v"), None);
        assert_eq!(open(&password, "other", "v"), Some(password));
    }
}
