//! Which client certificates a gateway accepts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use quorate_core::NodeId;
use quorate_core::finding::Finding;
use quorate_core::gateway::Gateway;
use quorate_core::human_readable::clock;
use quorate_sql::handshake_signatures;
use quorate_sql::tls::chain;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoClientAuth, WebPkiClientVerifier};
use rustls::{
    CertificateError as Fault, DigitallySignedStruct, DistinguishedName, RootCertStore,
    SignatureScheme,
};
use sha2::{Digest, Sha256};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::{ParsedExtension, X509Version};

use super::revocation::{self, RevocationList};
use super::{pem, provider, unix_millis};
use crate::config::TlsFile;

/// How long before a list's expiry a finding appears, unless that is over a quarter of its life.
const EXPIRY_WARNING: Duration = Duration::from_secs(7 * 24 * 3600);

/// CAs and their revocation lists.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClientTrust {
    authorities: Vec<CertificateDer<'static>>,
    lists: Vec<Arc<RevocationList>>,
}

impl ClientTrust {
    /// Those in a node's files.
    pub(crate) fn read(files: &TlsFile) -> Result<Self> {
        let mut trust = Self::default();
        let unusable = |path: &std::path::Path| format!("cannot use {}", path.display());
        if let Some(path) = &files.client_ca {
            trust.add_authorities(&pem::read(path)?).with_context(|| unusable(path))?;
        }
        for place in &files.client_crl.0 {
            for path in pem::revocation_files(place)? {
                trust.add_lists(&pem::read(&path)?).with_context(|| unusable(&path))?;
            }
        }
        Ok(trust)
    }

    /// Those in the cluster document.
    pub(crate) fn of_document(gateway: &Gateway) -> Result<Self> {
        let mut trust = Self::default();
        if let Some(text) = &gateway.client_ca {
            trust.add_authorities(text.as_bytes()).context("cannot use gateway.client_ca")?;
        }
        if let Some(text) = &gateway.client_crl {
            trust.add_lists(text.as_bytes()).context("cannot use gateway.client_crl")?;
        }
        Ok(trust)
    }

    fn add_authorities(&mut self, text: &[u8]) -> Result<()> {
        self.authorities.extend(pem::certificates(text)?);
        self.roots().map(drop)
    }

    fn add_lists(&mut self, text: &[u8]) -> Result<()> {
        self.lists.extend(RevocationList::all_in(text)?.into_iter().map(Arc::new));
        Ok(())
    }

    /// The CAs and the lists as PEM text, without anything else that their files had.
    pub(crate) fn texts(&self) -> [Option<String>; 2] {
        let authorities = pem::write("CERTIFICATE", self.authorities.iter().map(|it| &it[..]));
        let lists = pem::write("X509 CRL", self.lists.iter().map(|it| &it.der[..]));
        [authorities, lists].map(|text| Some(text).filter(|text| !text.is_empty()))
    }

    /// Both together.
    pub(super) fn with(mut self, other: &Self) -> Self {
        let more = other.authorities.iter().filter(|it| !self.authorities.contains(it));
        self.authorities.extend(more.cloned().collect::<Vec<_>>());
        self.lists.extend(other.lists.iter().cloned());
        self
    }

    /// A hash of the CAs and revocations that `other` lacks. Empty if there are none.
    pub(super) fn hash_beyond(&self, other: &Self) -> String {
        let (ours, theirs) = (self.facts(), other.facts());
        let mut beyond = ours.difference(&theirs).peekable();
        if beyond.peek().is_none() {
            return String::new();
        }
        let hash = beyond.fold(Sha256::new(), |hash, (a, b)| hash.chain_update(a).chain_update(b));
        hash.finalize()[..8].iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
    }

    /// Each CA, each issuer of a list, and each revoked certificate.
    fn facts(&self) -> BTreeSet<(&[u8], &[u8])> {
        let mut facts: BTreeSet<(&[u8], &[u8])> =
            self.authorities.iter().map(|it| (&it[..], &[][..])).collect();
        for list in &self.lists {
            facts.insert((&list.issuer.0, &[]));
            facts.extend(list.revoked.iter().map(|serial| (&list.issuer.0[..], &serial[..])));
        }
        facts
    }

    /// A finding if the newest list of a CA is about to expire.
    pub(super) fn expiry(&self, me: NodeId, now: SystemTime) -> Option<Finding> {
        let mut lists: Vec<_> = self.lists.iter().collect();
        lists.sort_by_key(|list| list.until);
        let newest: BTreeMap<_, _> = lists.into_iter().map(|list| (&list.issuer, list)).collect();
        let now = (unix_millis(now) / 1000) as i64;
        let is_due = |list: &&Arc<RevocationList>| {
            let quarter = list.until.saturating_sub(list.since) / 4;
            list.until.saturating_sub(now) < quarter.min(EXPIRY_WARNING.as_secs() as i64)
        };
        let list = newest.into_values().filter(is_due).min_by_key(|list| list.until)?;
        let (issuer, until) = (&list.issuer.1, clock(list.until.max(0) as u64 * 1000));
        let sentence = format!(
            "{me}'s revocation list of {issuer} is valid until {until}. From then on, {me} rejects \
             that CA's client certificates"
        );
        let remedy =
            "Put the CA's new list into gateway.client_crl, or into the node's tls.client_crl";
        let finding = Finding::new("logins", "revocation-list-expires", sentence);
        let finding = finding.about(me).remedy(remedy);
        Some(if list.until < now { finding.critical() } else { finding })
    }

    fn roots(&self) -> Result<RootCertStore> {
        let mut roots = RootCertStore::empty();
        self.authorities.iter().try_for_each(|authority| roots.add(authority.clone()))?;
        Ok(roots)
    }

    /// Without a CA, the gateway requests no certificate.
    pub(super) fn verifier(self) -> Result<Arc<dyn ClientCertVerifier>> {
        if self.authorities.is_empty() {
            return Ok(Arc::new(NoClientAuth));
        }
        let usual = WebPkiClientVerifier::builder_with_provider(self.roots()?.into(), provider());
        let algorithms = provider().signature_verification_algorithms;
        Ok(Arc::new(Verifier { usual: usual.build()?, algorithms, trust: self }))
    }
}

/// The verifier of rustls, with certificates of version 1 and revocation lists besides.
#[derive(Debug)]
struct Verifier {
    usual: Arc<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
    trust: ClientTrust,
}

impl ClientCertVerifier for Verifier {
    /// Clients without a certificate can still log in with a password.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.usual.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let (leaf, trusted) = (parse(end_entity)?, parse_all(&self.trust.authorities)?);
        let suits_rustls = suits_rustls(&leaf, &trusted);
        if suits_rustls {
            self.usual.verify_client_cert(end_entity, intermediates, now)?;
        }
        let sent = parse_all(&intermediates[..intermediates.len().min(chain::CHAIN_MAX)])?;
        let now = now.as_secs() as i64;
        let chain = chain::find(leaf, &sent, &trusted, now).map_err(|it| it.fault)?;
        if !suits_rustls {
            check_unrestricted(&chain)?;
        }
        let lists: Vec<_> = self.trust.lists.iter().map(Arc::as_ref).collect();
        revocation::check(&lists, &chain, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        handshake_signatures::verify_tls12(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        handshake_signatures::verify_tls13(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Fault> {
    pem::parse(der).map_err(|_| Fault::BadEncoding)
}

fn parse_all<'a>(all: &'a [CertificateDer<'_>]) -> Result<Vec<X509Certificate<'a>>, Fault> {
    all.iter().map(parse).collect()
}

/// Whether rustls can verify it. It also rejects a trusted certificate that a client shows itself.
fn suits_rustls(leaf: &X509Certificate<'_>, trusted: &[X509Certificate<'_>]) -> bool {
    leaf.version() == X509Version::V3 && trusted.iter().all(|it| it.as_raw() != leaf.as_raw())
}

/// For a chain that rustls has not verified: rejects every restriction that [`chain`] does not
/// evaluate, and certificates for other purposes.
fn check_unrestricted(chain: &[X509Certificate<'_>]) -> Result<(), Fault> {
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
