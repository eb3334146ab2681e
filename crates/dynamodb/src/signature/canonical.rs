//! Computes a signature. The canonical request goes into the hash piece by piece, without a copy.

use hmac::Mac;
use sha2::{Digest, Sha256};

use super::{ALGORITHM, Claim, Secret, Signed};

/// The correct signature, in hexadecimal.
pub(super) fn signature(request: &Signed<'_>, claim: &Claim<'_>, secret: &Secret) -> [u8; 64] {
    let (timestamp, scope) = (claim.timestamp.as_bytes(), claim.scope.as_bytes());
    let hash = hex(request_hash(request, claim.signed_headers));
    let mut mac = secret.signing_key(claim.scope);
    for part in [ALGORITHM.as_bytes(), b"\n", timestamp, b"\n", scope, b"\n", &hash] {
        mac.update(part);
    }
    hex(mac.finalize().into_bytes().into())
}

fn request_hash(request: &Signed<'_>, signed_headers: &str) -> [u8; 32] {
    let mut hash = Sha256::new();
    hash.update(request.method);
    hash.update("\n");
    path(&mut hash, request.path);
    hash.update("\n");
    query(&mut hash, request.query);
    hash.update("\n");
    for name in signed_headers.split(';') {
        header(&mut hash, name, request.headers);
    }
    hash.update("\n");
    hash.update(signed_headers);
    hash.update("\n");
    hash.update(hex(Sha256::digest(request.body).into()));
    hash.finalize().into()
}

/// The specification encodes the path a second time.
fn path(hash: &mut Sha256, path: &str) {
    for byte in if path.is_empty() { "/" } else { path }.bytes() {
        if byte.is_ascii_alphanumeric() || b"/-_.~".contains(&byte) {
            hash.update([byte]);
        } else {
            hash.update(format!("%{byte:02X}"));
        }
    }
}

fn query(hash: &mut Sha256, query: &str) {
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    let mut pairs: Vec<_> = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, ""))).collect();
    pairs.sort_unstable();
    for (at, (name, value)) in pairs.into_iter().enumerate() {
        [if at == 0 { "" } else { "&" }, name, "=", value]
            .iter()
            .for_each(|part| hash.update(part));
    }
}

/// Joins the values of a repeated header by commas, and reduces runs of white space to one space.
fn header(hash: &mut Sha256, name: &str, headers: &[(&str, &[u8])]) {
    hash.update(name);
    hash.update(":");
    for (at, (_, value)) in headers.iter().filter(|(given, _)| *given == name).enumerate() {
        hash.update(if at == 0 { "" } else { "," });
        let words = value.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        for (at, word) in words.enumerate() {
            hash.update(if at == 0 { "" } else { " " });
            hash.update(word);
        }
    }
    hash.update("\n");
}

fn hex(bytes: [u8; 32]) -> [u8; 64] {
    std::array::from_fn(|at| {
        let byte = bytes[at / 2];
        b"0123456789abcdef"[usize::from(if at % 2 == 0 { byte >> 4 } else { byte & 15 })]
    })
}
