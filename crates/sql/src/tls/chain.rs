//! Finds the chain from a peer's certificate to a trusted CA.
//!
//! rustls verifies certificates of version 3. It neither returns their chain, which revocation lists
//! need, nor reads version 1, which OpenSSL before 3.2 writes by the commands of PostgreSQL's manual.

use rustls::CertificateError as Fault;
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::prelude::{X509Error, X509Name};

/// Certificates in a chain, and those that a peer may send. Each can cost a signature's check.
pub const CHAIN_MAX: usize = 8;

/// Most characters of a name in a message.
pub(super) const NAME_CHARS_MAX: usize = 120;

/// Why there is no chain.
#[derive(Debug)]
pub struct Rejection {
    /// For the peer's alert.
    pub fault: Fault,
    /// For people. It quotes the names in certificates, which the peer may have chosen.
    pub sentence: String,
}

/// The chain from `leaf` to the topmost of the `trusted` certificates. Each is valid now, and has
/// signed the one before it.
///
/// # Errors
/// If there is no such chain.
pub fn find<'a>(
    leaf: X509Certificate<'a>,
    sent: &[X509Certificate<'a>],
    trusted: &[X509Certificate<'a>],
    now: i64,
) -> Result<Vec<X509Certificate<'a>>, Rejection> {
    check_time(&leaf, now)?;
    let is_pinned = trusted.iter().any(|it| it.as_raw() == leaf.as_raw());
    let mut is_trusted = is_pinned && leaf.issuer() == leaf.subject();
    let mut chain = vec![leaf];
    while chain.len() < CHAIN_MAX {
        let (last, below) = (&chain[chain.len() - 1], chain.len() - 1);
        if is_trusted && last.issuer() == last.subject() {
            break;
        }
        // A CA may have been renewed with the same key, so a valid certificate of it comes first.
        let among = |all: &[X509Certificate<'a>], are_trusted: bool| {
            let named = all.iter().filter(|it| is_named_by(it, last));
            let issuers = named.filter(|it| check_issuer(it, last, below, are_trusted).is_ok());
            issuers.min_by_key(|it| check_time(it, now).is_err()).cloned()
        };
        let issuer = match among(trusted, true) {
            Some(issuer) => {
                is_trusted = true;
                issuer
            }
            None if is_trusted => break,
            None => among(sent, false)
                .filter(|issuer| issuer.as_raw() != last.as_raw())
                .ok_or_else(|| no_issuer(last, below, sent, trusted))?,
        };
        check_time(&issuer, now)?;
        chain.push(issuer);
    }
    if is_trusted {
        return Ok(chain);
    }
    let sentence = format!("none of the first {CHAIN_MAX} certificates of its chain is trusted");
    Err(Rejection { fault: Fault::UnknownIssuer, sentence })
}

/// A name for a message.
pub(super) fn quoted(name: &X509Name<'_>) -> String {
    format!("{:?}", name.to_string().chars().take(NAME_CHARS_MAX).collect::<String>())
}

fn is_named_by(issuer: &X509Certificate<'_>, issued: &X509Certificate<'_>) -> bool {
    issuer.subject().as_raw() == issued.issuer().as_raw()
}

fn no_issuer<'a>(
    issued: &X509Certificate<'a>,
    below: usize,
    sent: &[X509Certificate<'a>],
    trusted: &[X509Certificate<'a>],
) -> Rejection {
    let all = trusted.iter().map(|it| (it, true)).chain(sent.iter().map(|it| (it, false)));
    let mut named = all.filter(|(it, _)| is_named_by(it, issued) && it.as_raw() != issued.as_raw());
    let flaw = named.find_map(|(it, is_trusted)| check_issuer(it, issued, below, is_trusted).err());
    let subject = quoted(issued.subject());
    let sentence = if issued.issuer() == issued.subject() {
        format!("{subject} is self-signed, and not trusted")
    } else {
        let flaw = flaw.unwrap_or("is not trusted");
        format!("{subject} names the issuer {}, which {flaw}", quoted(issued.issuer()))
    };
    Rejection { fault: Fault::UnknownIssuer, sentence }
}

/// `below` is the number of CAs between `issuer` and the peer's certificate.
fn check_issuer(
    issuer: &X509Certificate<'_>,
    issued: &X509Certificate<'_>,
    below: usize,
    is_trusted: bool,
) -> Result<(), &'static str> {
    let is_ca = match issuer.basic_constraints() {
        Ok(Some(it)) => {
            it.value.ca && it.value.path_len_constraint.is_none_or(|most| below <= most as usize)
        }
        // Anybody's certificate of version 1 could pose as a CA otherwise.
        Ok(None) => is_trusted && issuer.issuer() == issuer.subject(),
        Err(_) => false,
    };
    let may_sign = issuer.key_usage().is_ok_and(|it| it.is_none_or(|it| it.value.key_cert_sign()));
    if !is_ca || !may_sign {
        return Err("is no CA for it");
    }
    if [OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&issued.signature_algorithm.algorithm) {
        return Err("has signed with the insecure SHA-1");
    }
    issued.verify_signature(Some(issuer.public_key())).map_err(|error| match error {
        X509Error::SignatureUnsupportedAlgorithm => "has signed with an unsupported algorithm",
        _ => "has not made its signature, or has too short a key",
    })
}

fn check_time(certificate: &X509Certificate<'_>, now: i64) -> Result<(), Rejection> {
    let validity = certificate.validity();
    let (fault, words, time) = if now < validity.not_before.timestamp() {
        (Fault::NotValidYet, "is not valid before", validity.not_before)
    } else if now > validity.not_after.timestamp() {
        (Fault::Expired, "expired on", validity.not_after)
    } else {
        return Ok(());
    };
    Err(Rejection { fault, sentence: format!("{} {words} {time}", quoted(certificate.subject())) })
}
