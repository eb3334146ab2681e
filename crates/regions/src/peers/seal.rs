//! Seals this region's password with the cluster's secret, which is in no database. Dumps and roles
//! that read all tables then cannot log in at other regions. This module is pure.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;

/// Begins a sealed password. Plain ones have no colon.
const PREFIX: &str = "sealed:";

/// The form to store instead, unless the first secret has sealed the password already. `verifier` is
/// unique to the password.
pub(super) fn seal(stored: &str, secrets: &[String], verifier: &str) -> Option<String> {
    let password = open(stored, secrets, verifier)?;
    let sealed = mask(password.as_bytes(), secrets.first()?, verifier)?;
    Some(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(sealed))).filter(|new| new != stored)
}

/// The password from its stored form, which may be plain. `None` if another secret has sealed it.
pub(super) fn open(stored: &str, secrets: &[String], verifier: &str) -> Option<String> {
    secrets.iter().find_map(|secret| open_with(stored, secret, verifier))
}

fn open_with(stored: &str, secret: &str, verifier: &str) -> Option<String> {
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
        let both = ["new", "old"].map(str::to_owned);
        let (new, old) = both.split_at(1);
        let sealed = seal(&password, old, "v").unwrap();
        assert!(!sealed.contains(&password) && seal(&sealed, old, "v").is_none());
        assert_eq!(open(&sealed, &both, "v"), Some(password.clone()));
        assert_eq!(open(&sealed, new, "v"), None);
        let resealed = seal(&sealed, &both, "v").unwrap();
        assert_eq!(open(&resealed, new, "v"), Some(password.clone()));
        assert_eq!(open(&resealed, old, "v"), None);
        assert_eq!(open(&password, new, "v"), Some(password));
    }
}
