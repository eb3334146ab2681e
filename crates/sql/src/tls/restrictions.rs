//! The extensions that can forbid a chain for a server, as OpenSSL reads them.

use rustls::RootCertStore;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use x509_parser::oid_registry::{
    OID_X509_EXT_BASIC_CONSTRAINTS, OID_X509_EXT_EXTENDED_KEY_USAGE, OID_X509_EXT_KEY_USAGE,
    OID_X509_EXT_NAME_CONSTRAINTS,
};
use x509_parser::prelude::{ParsedExtension, X509Certificate, X509Extension, X509Version};

use super::chain::quoted;

/// Checks that each certificate is meant for its place in the chain, which begins with the server's.
pub(super) fn check_purposes(chain: &[X509Certificate<'_>]) -> Result<(), String> {
    for (place, certificate) in chain.iter().enumerate() {
        let subject = quoted(certificate.subject());
        let extensions = certificate.extensions();
        // `chain::find` has checked the values.
        let marks = [OID_X509_EXT_BASIC_CONSTRAINTS, OID_X509_EXT_KEY_USAGE];
        let is_marked = extensions.iter().any(|it| marks.contains(&it.oid));
        if place > 0 && !is_marked && certificate.version() != X509Version::V1 {
            return Err(format!("its issuer {subject} is no CA"));
        }
        for extension in extensions {
            check_extension(extension, place == 0).map_err(|flaw| format!("{subject} {flaw}"))?;
        }
    }
    Ok(())
}

fn check_extension(extension: &X509Extension<'_>, is_leaf: bool) -> Result<(), String> {
    let restricting =
        [OID_X509_EXT_BASIC_CONSTRAINTS, OID_X509_EXT_KEY_USAGE, OID_X509_EXT_EXTENDED_KEY_USAGE];
    let suits = match extension.parsed_extension() {
        ParsedExtension::ExtendedKeyUsage(usage) => usage.server_auth,
        ParsedExtension::KeyUsage(usage) => {
            !is_leaf
                || usage.digital_signature()
                || usage.key_encipherment()
                || usage.key_agreement()
        }
        ParsedExtension::NSCertType(kind) => !is_leaf || kind.ssl_server(),
        // These are checked elsewhere.
        ParsedExtension::BasicConstraints(_)
        | ParsedExtension::SubjectAlternativeName(_)
        | ParsedExtension::NameConstraints(_) => true,
        // libpq asks for no policy, and fetches no revocation list.
        ParsedExtension::CertificatePolicies(_)
        | ParsedExtension::PolicyMappings(_)
        | ParsedExtension::PolicyConstraints(_)
        | ParsedExtension::InhibitAnyPolicy(_)
        | ParsedExtension::CRLDistributionPoints(_) => true,
        _ if extension.critical || restricting.contains(&extension.oid) => {
            return Err(format!("has the unknown or damaged extension {}", extension.oid));
        }
        _ => true,
    };
    if suits { Ok(()) } else { Err("is not meant for TLS servers".to_owned()) }
}

/// If a CA may sign only for some names, rustls must accept the chain too. It constrains only the
/// alternative names, so the host must be among those.
pub(super) fn check_name_constraints(
    chain: &[X509Certificate<'_>],
    host: Option<&ServerName<'_>>,
    now: UnixTime,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<(), String> {
    let constrains = |ca: &&X509Certificate<'_>| {
        ca.extensions().iter().any(|it| it.oid == OID_X509_EXT_NAME_CONSTRAINTS)
    };
    let Some(ca) = chain.iter().skip(1).find(constrains) else { return Ok(()) };
    let all: Vec<_> = chain.iter().map(|it| CertificateDer::from(it.as_raw())).collect();
    let verify = || {
        let [leaf, between @ .., top] = &all[..] else { return None };
        chain[0].subject_alternative_name().ok()??;
        let mut roots = RootCertStore::empty();
        roots.add(top.clone()).ok()?;
        let leaf = ParsedCertificate::try_from(leaf).ok()?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &roots, between, now, algorithms.all)
            .ok()?;
        host.map_or(Some(()), |host| verify_server_name(&leaf, host).ok())
    };
    verify().ok_or_else(|| {
        format!(
            "it needs alternative names within the name constraints of {}",
            quoted(ca.subject())
        )
    })
}
