//! Revocation lists. rustls reads only those of version 2, but `openssl ca` often writes version 1.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};
use rustls::CertificateError as Fault;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::OID_X509_EXT_DELTA_CRL_INDICATOR;
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

/// One list of one CA.
#[derive(Debug)]
pub(super) struct RevocationList {
    pub der: CertificateRevocationListDer<'static>,
    /// The CA's name, as DER and for people.
    pub issuer: (Vec<u8>, String),
    /// The serial numbers of the revoked certificates.
    pub revoked: BTreeSet<Vec<u8>>,
    /// When it was written, in seconds since 1970.
    pub since: i64,
    /// When it expires.
    pub until: i64,
    /// The public key that has signed it, once a login has shown that.
    signer: OnceLock<Vec<u8>>,
}

impl RevocationList {
    /// At least one list.
    pub(super) fn all_in(text: &[u8]) -> Result<Vec<Self>> {
        let all = CertificateRevocationListDer::pem_slice_iter(text);
        let all = all.map(|der| Self::new(der.context("its PEM text is damaged")?));
        let all = all.collect::<Result<Vec<_>>>()?;
        let remedy = "Convert it with `openssl crl -inform DER -in FILE`";
        ensure!(!all.is_empty(), "it has no section BEGIN X509 CRL. {remedy}");
        Ok(all)
    }

    fn new(der: CertificateRevocationListDer<'static>) -> Result<Self> {
        let (_, list) = CertificateRevocationList::from_der(&der).context("a list is damaged")?;
        ensure!(
            list.extensions().iter().all(|it| it.oid != OID_X509_EXT_DELTA_CRL_INDICATOR),
            "it is a delta CRL. Use the CA's complete list"
        );
        let revoked = list.iter_revoked_certificates().map(|it| it.serial().to_bytes_be());
        Ok(Self {
            issuer: (list.issuer().as_raw().to_vec(), list.issuer().to_string()),
            revoked: revoked.collect(),
            since: list.last_update().timestamp(),
            until: list.next_update().map_or(i64::MAX, |at| at.timestamp()),
            signer: OnceLock::new(),
            der: der.clone(),
        })
    }

    fn is_of(&self, issuer: &X509Certificate<'_>) -> bool {
        if self.issuer.0 != issuer.subject().as_raw() {
            return false;
        }
        let key = issuer.public_key();
        if let Some(signer) = self.signer.get() {
            return signer == key.raw;
        }
        let list = CertificateRevocationList::from_der(&self.der);
        let is_signed = list.is_ok_and(|(_, list)| list.verify_signature(key).is_ok());
        is_signed && self.signer.get_or_init(|| key.raw.to_vec()) == key.raw
    }
}

/// Checks a chain that begins with the client's certificate. As in PostgreSQL, each CA in it needs a
/// current list. An older list of the same CA still revokes.
pub(super) fn check(
    lists: &[&RevocationList],
    chain: &[X509Certificate<'_>],
    now: i64,
) -> Result<(), Fault> {
    for (certificate, issuer) in chain.iter().zip(&chain[1..]).filter(|_| !lists.is_empty()) {
        let own: Vec<_> = lists.iter().filter(|list| list.is_of(issuer)).collect();
        let serial = certificate.serial.to_bytes_be();
        if own.iter().any(|list| list.revoked.contains(&serial)) {
            return Err(Fault::Revoked);
        }
        match own.iter().map(|list| list.until).max() {
            None => return Err(Fault::UnknownRevocationStatus),
            Some(until) if until < now => return Err(Fault::ExpiredRevocationList),
            Some(_) => {}
        }
    }
    Ok(())
}
