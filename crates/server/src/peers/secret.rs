//! The secret that the peers share, and messages that prove it.
//!
//! A proof is an HMAC over the message, its direction, the question's nonce and the fingerprint of
//! the answering side's CA. TLS has shown that the answering side has a certificate of that CA. A
//! host in the middle must show a CA of its own, so the proofs that it receives fit no other host.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, bail};
use hmac::{Hmac, KeyInit, Mac};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::Sha256;

use super::limits::{SECRET_CHARS_MIN, SECRET_KINDS_MIN};
use crate::text_file;

/// SHA-256 of a CA's certificate.
pub(super) type Fingerprint = [u8; 32];

/// The secret. It has neither `Debug` nor `Display`, so it cannot be logged.
#[derive(Clone)]
pub(super) struct Secret(Hmac<Sha256>);

/// A message with its proof.
#[derive(Serialize, Deserialize)]
pub(crate) struct Signed {
    json: String,
    proof: Vec<u8>,
}

/// What a proof covers besides its message.
#[derive(Clone, Copy)]
pub(super) struct Binding<'a> {
    pub is_answer: bool,
    pub ca: &'a Fingerprint,
    pub nonce: &'a str,
}

impl Secret {
    /// Reads the file. White space around the secret does not count.
    pub(super) fn read(path: &Path) -> Result<Self> {
        let text = text_file::read(path).context("--secret-file")?;
        Self::new(text.trim()).with_context(|| format!("--secret-file {}", path.display()))
    }

    pub(super) fn new(text: &str) -> Result<Self> {
        let kinds = text.chars().collect::<BTreeSet<_>>().len();
        if text.chars().count() < SECRET_CHARS_MIN || kinds < SECRET_KINDS_MIN {
            bail!(
                "the secret is too easy to guess: use at least {SECRET_CHARS_MIN} random \
                 characters, such as the output of `openssl rand -hex 32`"
            );
        }
        Ok(Self(Hmac::new_from_slice(text.as_bytes())?))
    }

    pub(super) fn sign(&self, binding: Binding<'_>, message: &impl Serialize) -> Result<Signed> {
        let json = serde_json::to_string(message)?;
        let proof = self.mac(binding, &json).finalize().into_bytes().to_vec();
        Ok(Signed { json, proof })
    }

    /// The message, or `None` if its proof is wrong.
    pub(super) fn open<T: DeserializeOwned>(
        &self,
        binding: Binding<'_>,
        signed: &Signed,
    ) -> Result<Option<T>> {
        if self.mac(binding, &signed.json).verify_slice(&signed.proof).is_err() {
            return Ok(None);
        }
        let message = serde_json::from_str(&signed.json);
        message.map(Some).context("cannot read the peer's message: use the same release on all")
    }

    fn mac(&self, binding: Binding<'_>, json: &str) -> Hmac<Sha256> {
        let mut mac = self.0.clone();
        let (direction, nonce) = ([u8::from(binding.is_answer)], binding.nonce.as_bytes());
        for part in [b"quorate/peers/1".as_slice(), &direction, binding.ca, nonce, json.as_bytes()]
        {
            mac.update(&(part.len() as u64).to_be_bytes());
            mac.update(part);
        }
        mac
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn a_proof_fits_one_secret_direction_ca_nonce_and_message() {
        let secret = Secret::new(TEXT).unwrap();
        let binding = Binding { is_answer: false, ca: &[1; 32], nonce: "a" };
        let mut signed = secret.sign(binding, &7).unwrap();
        assert_eq!(secret.open(binding, &signed).unwrap(), Some(7));
        let other = Secret::new(&format!("{TEXT}!")).unwrap();
        assert_eq!(other.open::<u8>(binding, &signed).unwrap(), None);
        for other in [
            Binding { is_answer: true, ..binding },
            Binding { ca: &[2; 32], ..binding },
            Binding { nonce: "b", ..binding },
        ] {
            assert_eq!(secret.open::<u8>(other, &signed).unwrap(), None);
        }
        signed.json = "8".to_owned();
        assert_eq!(secret.open::<u8>(binding, &signed).unwrap(), None);
    }

    #[test]
    fn a_weak_secret_is_rejected_and_not_quoted() {
        for weak in [&TEXT[1..], &"xy".repeat(40)] {
            let error = Secret::new(weak).err().unwrap().to_string();
            assert!(error.contains("too easy to guess") && !error.contains(weak), "{error}");
        }
    }
}
