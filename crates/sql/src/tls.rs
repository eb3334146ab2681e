//! The one verifier of other servers' certificates: PostgreSQL's, LDAP's, buckets' and webhooks'.
//!
//! It follows libpq. The verifier of rustls follows browsers, and so rejects the certificates that
//! PostgreSQL's manual leads people to make.

pub mod chain;
mod host_name;
mod restrictions;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::{fmt, io};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, OtherError, SignatureScheme,
    SupportedProtocolVersion,
};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::handshake_signatures;

const UNPROVEN: &str = "the server lacks the private key, or the key is too short or unsupported";

/// Trusted certificates: of CAs, or self-signed ones of servers.
#[derive(Debug)]
pub struct Roots {
    certificates: Vec<CertificateDer<'static>>,
    /// The setting by which users choose them, for errors.
    setting: &'static str,
}

/// What a server must prove, as in libpq's `sslmode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verify {
    /// Its certificate has a chain to one of the roots.
    Ca,
    /// The certificate also names the host.
    Full,
}

impl Roots {
    /// Those of the system, or of `SSL_CERT_FILE` and `SSL_CERT_DIR`. There may be none.
    pub fn system(setting: &'static str) -> Self {
        Self { certificates: rustls_native_certs::load_native_certs().certs, setting }
    }

    /// Those in PEM text.
    ///
    /// # Errors
    /// If the text is damaged, or has none.
    pub fn from_pem(text: &[u8], setting: &'static str) -> io::Result<Self> {
        let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
        let certificates = certificates.map_err(|_| io::Error::other("its PEM text is damaged"))?;
        match certificates.iter().any(|it| parse(it).is_some()) {
            true => Ok(Self { certificates, setting }),
            false => Err(io::Error::other("it holds no CA certificate in PEM format")),
        }
    }

    /// A client configuration that trusts them.
    ///
    /// # Errors
    /// When rustls supports none of its default versions.
    pub fn client_config(self, verify: Verify) -> io::Result<ClientConfig> {
        config(Some((self, verify)), rustls::DEFAULT_VERSIONS)
    }
}

/// A client configuration that accepts any certificate. The caller must check the server's identity
/// by other means, or send no secrets.
///
/// # Errors
/// When rustls supports none of the versions.
pub fn unverified_tls(versions: &[&'static SupportedProtocolVersion]) -> io::Result<ClientConfig> {
    config(None, versions)
}

/// The text of a connection's error, without the label that rustls gives this verifier's sentences.
pub fn explained(error: impl fmt::Display) -> String {
    error.to_string().replace("other error: ", "")
}

fn config(
    trust: Option<(Roots, Verify)>,
    versions: &[&'static SupportedProtocolVersion],
) -> io::Result<ClientConfig> {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange: see SECURITY.md")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = Verifier { trust, algorithms: provider.signature_verification_algorithms };
    Ok(ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth())
}

/// Not a `CertificateError`, which rustls would print in Rust's notation.
fn rejected(why: &str) -> rustls::Error {
    let error = io::Error::other(format!("the server's certificate is rejected: {why}"));
    rustls::Error::Other(OtherError(Arc::new(error)))
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

#[derive(Debug)]
struct Verifier {
    /// `None`: the server needs only the private key of its certificate.
    trust: Option<(Roots, Verify)>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), String> {
        let Some((roots, verify)) = &self.trust else { return Ok(()) };
        let leaf = parse(leaf).ok_or("it is damaged")?;
        let sent: Vec<_> = sent.iter().take(chain::CHAIN_MAX).filter_map(parse).collect();
        let trusted: Vec<_> = roots.certificates.iter().filter_map(parse).collect();
        let with_remedy = |chain::Rejection { fault, sentence }| match fault {
            CertificateError::UnknownIssuer => format!(
                "{sentence}. Check the server's chain of certificates, and that {} has its root",
                roots.setting
            ),
            _ => format!("{sentence}. Renew it, or correct this host's clock"),
        };
        let chain =
            chain::find(leaf, &sent, &trusted, now.as_secs() as i64).map_err(with_remedy)?;
        let host = (*verify == Verify::Full).then_some(host);
        if let Some(host) = host {
            host_name::check(&chain[0], &host.to_str())?;
        }
        restrictions::check_purposes(&chain)
            .and_then(|()| {
                restrictions::check_name_constraints(&chain, host, now, &self.algorithms)
            })
            .map_err(|why| format!("{why}. Give the server another certificate"))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.check(leaf, sent, host, now).map_err(|why| rejected(&why))?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        handshake_signatures::verify_tls12(message, certificate, signature, &self.algorithms)
            .map_err(|_| rejected(UNPROVEN))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        handshake_signatures::verify_tls13(message, certificate, signature, &self.algorithms)
            .map_err(|_| rejected(UNPROVEN))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
