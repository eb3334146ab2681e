//! AWS Signature Version 4, for the service `dynamodb` in any region.
//!
//! The signature always covers the body: `UNSIGNED-PAYLOAD` and signatures in the URL are not
//! supported.

mod canonical;
mod secret;
mod timestamp;

pub use secret::Secret;
use subtle::ConstantTimeEq;

use crate::error::{Error, Kind, quote};
use crate::limits::{CLOCK_SKEW_SECONDS_MAX, SIGNED_HEADERS_MAX};
use crate::table::REGION;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// The parts of an HTTP request that a signature covers.
#[derive(Clone, Copy)]
pub struct Signed<'a> {
    pub method: &'a str,
    /// As in the request line, without the query.
    pub path: &'a str,
    /// As in the request line, without the `?`.
    pub query: &'a str,
    /// The names must be in lower case.
    pub headers: &'a [(&'a str, &'a [u8])],
    pub body: &'a [u8],
}

/// The identity that a request claims. Only [`Signed::verify`] proves the claim.
#[derive(Debug, Clone, Copy)]
pub struct Claim<'a> {
    pub key_id: &'a str,
    timestamp: &'a str,
    /// `DATE/REGION/dynamodb/aws4_request`
    scope: &'a str,
    /// Names, separated by `;`.
    signed_headers: &'a str,
    signature: &'a str,
}

impl<'a> Signed<'a> {
    /// Reads the headers `authorization` and `x-amz-date`, and checks everything that needs neither
    /// the secret nor the body. `now_seconds` counts from 1970.
    pub fn claim(&self, now_seconds: u64) -> Result<Claim<'a>, Error> {
        let Some(authorization) = self.header("authorization") else {
            let message =
                "the request has no signature: give the client an access key and its secret";
            return Err(Error::new(Kind::MissingAuthenticationToken, message));
        };
        let timestamp = self.header("x-amz-date").unwrap_or_default();
        let Some(claim) = Claim::parse(authorization, timestamp) else {
            return Err(incomplete(format!(
                "the header Authorization must have the form {ALGORITHM} Credential=KEY/SCOPE, \
                 SignedHeaders=NAMES, Signature=HEX"
            )));
        };
        let Some(signed_at) = timestamp::parse(timestamp) else {
            return Err(incomplete("the header X-Amz-Date must have the form 20260131T235959Z"));
        };
        claim.check_signed_headers()?;
        claim.check_scope()?;
        if signed_at.abs_diff(now_seconds) > CLOCK_SKEW_SECONDS_MAX {
            let verdict = if signed_at < now_seconds { "expired" } else { "not yet current" };
            return Err(invalid(format!(
                "Signature {verdict}: its time is {timestamp}, and this node's time is {}. Set \
                 both clocks to within {} minutes of each other",
                timestamp::format(now_seconds),
                CLOCK_SKEW_SECONDS_MAX / 60
            )));
        }
        Ok(claim)
    }

    /// Checks the signature. The comparison runs in constant time.
    pub fn verify(&self, claim: &Claim<'_>, secret: &Secret) -> Result<(), Error> {
        let correct = canonical::signature(self, claim, secret);
        if bool::from(correct.as_slice().ct_eq(claim.signature.as_bytes())) {
            return Ok(());
        }
        Err(invalid("the signature does not match the request: check the secret of the access key"))
    }

    /// The first header of this name. A value that is not UTF-8 counts as empty.
    fn header(&self, name: &str) -> Option<&'a str> {
        let (_, value) = self.headers.iter().find(|(given, _)| *given == name)?;
        Some(str::from_utf8(value).unwrap_or_default().trim_ascii())
    }
}

/// Signs a POST to `/`, and returns the values of the headers `x-amz-date` and `authorization`.
/// `target` is the whole value of `x-amz-target`, such as `DynamoDB_20120810.GetItem`.
pub fn sign(
    key_id: &str,
    secret: &Secret,
    host: &str,
    target: &str,
    body: &[u8],
    now_seconds: u64,
) -> (String, String) {
    let timestamp = timestamp::format(now_seconds);
    let headers = [("host", host), ("x-amz-date", &timestamp), ("x-amz-target", target)]
        .map(|(name, value)| (name, value.as_bytes()));
    let request = Signed { method: "POST", path: "/", query: "", headers: &headers, body };
    let scope = &format!("{}/{REGION}/dynamodb/aws4_request", &timestamp[..8]);
    let signed_headers = "host;x-amz-date;x-amz-target";
    let claim = Claim { key_id, timestamp: &timestamp, scope, signed_headers, signature: "" };
    let signature = canonical::signature(&request, &claim, secret);
    let authorization = format!(
        "{ALGORITHM} Credential={key_id}/{scope}, SignedHeaders={signed_headers}, Signature={}",
        String::from_utf8_lossy(&signature)
    );
    (timestamp, authorization)
}

impl<'a> Claim<'a> {
    fn parse(authorization: &'a str, timestamp: &'a str) -> Option<Self> {
        let fields = authorization.strip_prefix(ALGORITHM)?.strip_prefix(' ')?;
        let (mut credential, mut signed_headers, mut signature) = (None, None, None);
        for field in fields.split([',', ' ']).filter(|field| !field.is_empty()) {
            let (name, value) = field.split_once('=')?;
            let slot = match name {
                "Credential" => &mut credential,
                "SignedHeaders" => &mut signed_headers,
                "Signature" => &mut signature,
                _ => return None,
            };
            if slot.replace(value).is_some() {
                return None;
            }
        }
        let (key_id, scope) = credential?.split_once('/')?;
        Some(Self {
            key_id,
            timestamp,
            scope,
            signed_headers: signed_headers?,
            signature: signature?,
        })
    }

    fn check_signed_headers(&self) -> Result<(), Error> {
        let names = || self.signed_headers.split(';');
        if names().count() > SIGNED_HEADERS_MAX {
            return Err(incomplete(format!("sign at most {SIGNED_HEADERS_MAX} headers")));
        }
        // Without a signed target, a captured GetItem could be sent again as a DeleteItem.
        match ["host", "x-amz-target"].iter().find(|needed| names().all(|name| name != **needed)) {
            Some(name) => Err(incomplete(format!("the signature must cover the header {name}"))),
            None => Ok(()),
        }
    }

    fn check_scope(&self) -> Result<(), Error> {
        let date = &self.timestamp[..8];
        let region = self.scope.strip_prefix(date).and_then(|rest| rest.strip_prefix('/'));
        match region.and_then(|rest| rest.strip_suffix("/dynamodb/aws4_request")) {
            Some(region) if !region.contains('/') => Ok(()),
            _ => Err(invalid(format!(
                "the credential's scope must be {date}/REGION/dynamodb/aws4_request, not {}",
                quote(self.scope)
            ))),
        }
    }
}

fn incomplete(message: impl Into<String>) -> Error {
    Error::new(Kind::IncompleteSignature, message)
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(Kind::InvalidSignature, message)
}
