//! Access tokens of consumers, and signatures of webhooks as "Standard Webhooks" defines them.

use anyhow::Result;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use quorate_api::streams::StreamSecret;
use quorate_core::Secret;
use quorate_core::streams::Stream;
use sha2::{Digest, Sha256};

use crate::random::random_hex;

/// Random bytes of a secret. Nobody can guess that many, so attempts need no limit.
const SECRET_BYTES: usize = 24;

/// Gives a stream a new secret, and returns it in the form for its consumer.
pub(super) fn renew(stream: &mut Stream) -> Result<StreamSecret> {
    let random = random_hex(SECRET_BYTES)?;
    let Some(webhook) = &mut stream.webhook else {
        stream.token_hash = hash(&random);
        return Ok(StreamSecret::AccessToken(Secret(random)));
    };
    let shown = format!("whsec_{}", BASE64_STANDARD.encode(&random));
    webhook.secret = Secret(random);
    Ok(StreamSecret::WebhookSecret(Secret(shown)))
}

/// The duration of comparing hashes reveals nothing about a token.
pub(super) fn hash(token: &str) -> Secret {
    Secret(BASE64_STANDARD.encode(Sha256::digest(token)))
}

/// The header `webhook-signature`.
pub(super) fn signature(secret: &Secret, id: &str, seconds: u64, body: &[u8]) -> Result<String> {
    let mac = Hmac::<Sha256>::new_from_slice(secret.0.as_bytes())?;
    let mac = mac.chain_update(format!("{id}.{seconds}.")).chain_update(body);
    Ok(format!("v1,{}", BASE64_STANDARD.encode(mac.finalize().into_bytes())))
}
