//! Finds the chain from a client's certificate to a trusted CA.
//!
//! rustls verifies certificates of version 3. It neither returns their chain, which revocation lists
//! need, nor reads version 1, which OpenSSL before 3.2 writes by the commands of PostgreSQL's manual.

use rustls::CertificateError as Fault;
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::prelude::{ParsedExtension, X509Version};

/// Certificates in a chain, and those that a client may send. Each can cost a signature's check.
pub(super) const CHAIN_MAX: usize = 8;

/// The chain from `leaf` to the topmost of the `trusted` certificates. Each is valid now, and has
/// signed the one before it.
pub(super) fn find<'a>(
    leaf: X509Certificate<'a>,
    sent: &[X509Certificate<'a>],
    trusted: &[X509Certificate<'a>],
    now: i64,
) -> Result<Vec<X509Certificate<'a>>, Fault> {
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
            let issuers = all.iter().filter(|it| has_issued(it, last, below, are_trusted));
            issuers.min_by_key(|it| check_time(it, now).is_err()).cloned()
        };
        let issuer = match among(trusted, true) {
            Some(issuer) => {
                is_trusted = true;
                issuer
            }
            None if is_trusted => break,
            None => among(sent, false).ok_or(Fault::UnknownIssuer)?,
        };
        check_time(&issuer, now)?;
        chain.push(issuer);
    }
    if is_trusted { Ok(chain) } else { Err(Fault::UnknownIssuer) }
}

/// For a chain that rustls has not verified: rejects every restriction that this module does not
/// evaluate, and certificates for other purposes.
pub(super) fn check_unrestricted(chain: &[X509Certificate<'_>]) -> Result<(), Fault> {
    for extension in chain.iter().flat_map(|it| it.extensions()) {
        match extension.parsed_extension() {
            ParsedExtension::ExtendedKeyUsage(usage) if !usage.client_auth => {
                return Err(Fault::InvalidPurpose);
            }
            ParsedExtension::BasicConstraints(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::ExtendedKeyUsage(_) => {}
            ParsedExtension::ParseError { .. } => return Err(Fault::BadEncoding),
            other if extension.critical || matches!(other, ParsedExtension::NameConstraints(_)) => {
                return Err(Fault::UnhandledCriticalExtension);
            }
            _ => {}
        }
    }
    Ok(())
}

/// `below` is the number of CAs between `issuer` and the client's certificate.
fn has_issued(
    issuer: &X509Certificate<'_>,
    issued: &X509Certificate<'_>,
    below: usize,
    is_trusted: bool,
) -> bool {
    let is_ca = match issuer.basic_constraints() {
        Ok(Some(it)) => {
            it.value.ca && it.value.path_len_constraint.is_none_or(|most| below <= most as usize)
        }
        // Anybody's certificate of version 1 could pose as a CA otherwise.
        Ok(None) => is_trusted && issuer.issuer() == issuer.subject(),
        Err(_) => false,
    };
    let may_sign = issuer.key_usage().is_ok_and(|it| it.is_none_or(|it| it.value.key_cert_sign()));
    let algorithm = &issued.signature_algorithm.algorithm;
    issuer.subject().as_raw() == issued.issuer().as_raw()
        && is_ca
        && may_sign
        && ![OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(algorithm)
        && issued.verify_signature(Some(issuer.public_key())).is_ok()
}

fn check_time(certificate: &X509Certificate<'_>, now: i64) -> Result<(), Fault> {
    let validity = certificate.validity();
    if now < validity.not_before.timestamp() {
        return Err(Fault::NotValidYet);
    }
    if now > validity.not_after.timestamp() { Err(Fault::Expired) } else { Ok(()) }
}

/// Whether rustls can verify it. It also rejects a trusted certificate that a client shows itself.
pub(super) fn suits_rustls(leaf: &X509Certificate<'_>, trusted: &[X509Certificate<'_>]) -> bool {
    leaf.version() == X509Version::V3 && trusted.iter().all(|it| it.as_raw() != leaf.as_raw())
}
