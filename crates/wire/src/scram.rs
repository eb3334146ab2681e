//! The server's side of SCRAM-SHA-256 (RFC 5802, 7677), as in PostgreSQL.
//!
//! ```text
//! AuthenticationSASL          <- Exchange::mechanisms
//! SASLInitialResponse         -> Exchange::first    (a nonce goes in)
//! AuthenticationSASLContinue  <-
//! SASLResponse                -> Challenged::last
//! AuthenticationSASLFinal     <-                    or a Refusal
//! ```
//!
//! Each step consumes the previous one, so no proof is checked twice or out of order. A login costs
//! two HMACs and a hash here; the client computes the iterations. The client's key is not kept,
//! because it would allow logins as this role elsewhere.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;
use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};

use crate::auth::{self, Refusal};
use crate::binding::Binding;
use crate::frame::{put_cstr, take_cstr};
use crate::limits;
use crate::verifier::{Keys, hmac};

mod message;

use message::{ClientFinal, ClientFirst, Flag, malformed};

/// The mechanism without channel binding.
pub const SCRAM: &str = "SCRAM-SHA-256";
/// The mechanism with channel binding.
pub const SCRAM_PLUS: &str = "SCRAM-SHA-256-PLUS";

const DOWNGRADE: &str = "The client supports SCRAM channel binding but thinks the server does \
    not.  However, this server does support channel binding.";

/// Random bytes in a server's nonce, as in PostgreSQL.
pub const NONCE: usize = 18;

/// AuthenticationSASL: the mechanisms that a client can choose, the better one first.
pub fn sasl_mechanisms(channel_binding: bool) -> BytesMut {
    let mut names = BytesMut::new();
    if channel_binding {
        put_cstr(&mut names, SCRAM_PLUS.as_bytes());
    }
    put_cstr(&mut names, SCRAM.as_bytes());
    put_cstr(&mut names, b"");
    auth::message(auth::SASL, &names)
}

/// A login before the client's first message.
#[derive(Debug, Clone)]
pub struct Exchange {
    user: String,
    keys: Keys,
    binding: Option<Binding>,
}

/// A login after the server's challenge.
#[derive(Debug, Clone)]
pub struct Challenged {
    user: String,
    keys: Keys,
    bound: bool,
    /// The client's nonce, followed by the server's.
    nonce: Vec<u8>,
    /// The header and binding data that the client must repeat, in base64.
    repeated: String,
    /// The first two messages, in the form that the proof signs.
    covered: Vec<u8>,
}

impl Exchange {
    /// Begins a login with a role's stored password; `user` is only for the message of a rejection.
    /// `binding` is that of the certificate that the client saw; there is none without TLS.
    pub fn new(user: impl Into<String>, keys: Keys, binding: Option<Binding>) -> Self {
        Self { user: user.into(), keys, binding }
    }

    /// AuthenticationSASL for this login.
    pub fn mechanisms(&self) -> BytesMut {
        sasl_mechanisms(self.binding.is_some())
    }

    /// Reads the body of SASLInitialResponse, and returns AuthenticationSASLContinue. The nonce
    /// must come from a cryptographic source and never be reused.
    pub fn first(
        self,
        body: &[u8],
        nonce: &[u8; NONCE],
    ) -> Result<(Challenged, BytesMut), Refusal> {
        self.challenge(body, &STANDARD.encode(nonce))
    }

    fn challenge(self, body: &[u8], nonce: &str) -> Result<(Challenged, BytesMut), Refusal> {
        let (plus, message) = initial(body, self.binding.is_some())?;
        let first = ClientFirst::parse(message)?;
        self.agree(plus, first.flag)?;
        let mut repeated = first.flag.header().to_vec();
        if let (Flag::Bound, Some(binding)) = (first.flag, &self.binding) {
            repeated.extend_from_slice(binding.as_bytes());
        }
        let nonce = [first.nonce, nonce.as_bytes()].concat();
        let (salt, rounds) = (STANDARD.encode(&self.keys.salt), self.keys.iterations);
        let challenge = [b"r=", &nonce[..], format!(",s={salt},i={rounds}").as_bytes()].concat();
        let challenged = Challenged {
            user: self.user,
            keys: self.keys,
            bound: plus,
            covered: [first.bare, b",", &challenge, b","].concat(),
            nonce,
            repeated: STANDARD.encode(repeated),
        };
        Ok((challenged, auth::message(auth::SASL_CONTINUE, &challenge)))
    }

    /// Checks that the mechanism and the channel-binding flag agree.
    fn agree(&self, plus: bool, flag: Flag) -> Result<(), Refusal> {
        match (plus, flag) {
            (true, Flag::Bound) | (false, Flag::Unable) => Ok(()),
            (true, Flag::Unable | Flag::ServerUnable) => Err(malformed(
                "The client selected SCRAM-SHA-256-PLUS, but the SCRAM message does not \
                 include channel binding data.",
            )),
            (false, Flag::Bound) => Err(malformed(
                "The client selected SCRAM-SHA-256 without channel binding, but the SCRAM message \
                 includes channel binding data.",
            )),
            // A man in the middle removed PLUS from the offered mechanisms.
            (false, Flag::ServerUnable) if self.binding.is_some() => Err(Refusal::new(
                "28000",
                "SCRAM channel binding negotiation error",
                Some(DOWNGRADE.to_owned()),
            )),
            (false, Flag::ServerUnable) => Ok(()),
        }
    }
}

impl Challenged {
    /// Reads the body of SASLResponse. Returns AuthenticationSASLFinal if the client has proved
    /// that it knows the password. The next message is then [`auth::ok`].
    pub fn last(self, body: &[u8]) -> Result<BytesMut, Refusal> {
        bounded(body)?;
        let last = ClientFinal::parse(body)?;
        if last.binding != self.repeated.as_bytes() {
            return Err(self.wrong_binding());
        }
        if last.nonce != self.nonce {
            let detail = Some("Nonce does not match.".to_owned());
            return Err(Refusal::new("08P01", "invalid SCRAM response", detail));
        }
        let covered = [&self.covered[..], last.without_proof];
        let is_valid = is_proof(&self.keys.stored, &covered, last.proof);
        // Decoys are computed in full, so that the response time does not reveal them.
        let signature = hmac(&self.keys.server, &covered);
        if !bool::from(is_valid & Choice::from(u8::from(!self.keys.decoy))) {
            return Err(self.wrong_password());
        }
        let answer = format!("v={}", STANDARD.encode(signature));
        Ok(auth::message(auth::SASL_FINAL, answer.as_bytes()))
    }

    fn wrong_binding(&self) -> Refusal {
        if self.bound {
            return Refusal::new("28000", "SCRAM channel binding check failed", None);
        }
        let message = "unexpected SCRAM channel-binding attribute in client-final-message";
        Refusal::new("08P01", message, None)
    }

    fn wrong_password(&self) -> Refusal {
        let because = if self.keys.decoy {
            "the role does not exist or has no usable password"
        } else {
            "the password is wrong"
        };
        Refusal::password(&self.user, because)
    }
}

/// Reads whether the client chose PLUS, and its first message.
fn initial(mut body: &[u8], offered_plus: bool) -> Result<(bool, &[u8]), Refusal> {
    bounded(body)?;
    let format = || Refusal::new("08P01", "invalid message format", None);
    let mechanism = take_cstr(&mut body, "a SASL mechanism").map_err(|_| format())?;
    let plus = mechanism == SCRAM_PLUS.as_bytes();
    if !(mechanism == SCRAM.as_bytes() || plus && offered_plus) {
        let message = "client selected an invalid SASL authentication mechanism";
        return Err(Refusal::new("08P01", message, None));
    }
    let (length, message) = body.split_first_chunk::<4>().ok_or_else(format)?;
    if u32::from_be_bytes(*length) as usize != message.len() {
        return Err(format());
    }
    Ok((plus, message))
}

fn bounded(body: &[u8]) -> Result<(), Refusal> {
    if body.len() > limits::AUTHENTICATION_MAX {
        return Err(Refusal::new("08P01", "invalid message length", None));
    }
    Ok(())
}

/// Whether the proof belongs to a client key whose hash is the stored one.
fn is_proof(stored: &[u8; 32], covered: &[&[u8]], proof: [u8; 32]) -> Choice {
    let signature = hmac(stored, covered);
    let mut client_key = proof;
    for (byte, mask) in client_key.iter_mut().zip(signature) {
        *byte ^= mask;
    }
    Sha256::digest(client_key)[..].ct_eq(stored)
}

#[cfg(test)]
mod tests;
