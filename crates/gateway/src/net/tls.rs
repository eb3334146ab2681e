//! Encryption towards clients.

use std::sync::{Arc, PoisonError, RwLock};

use quorate_wire::binding::Binding;
use rustls::{CertificateError as Fault, ServerConfig};

use crate::limits;

/// A certificate, with what TLS handshakes need.
#[derive(Clone)]
pub struct Tls {
    config: Arc<ServerConfig>,
    binding: Option<Binding>,
}

impl Tls {
    /// `binding` is the certificate's channel binding data.
    ///
    /// Records are no longer than what libpq reads at once. Otherwise a program that waits for its
    /// socket (`pgbench`, psycopg, ruby-pg) would wait for ever: libpq has the rest already.
    pub fn new(mut config: ServerConfig, binding: Option<Binding>) -> Self {
        config.max_fragment_size = Some(limits::RECORD_MAX);
        Self { config: Arc::new(config), binding }
    }

    /// The server configuration for TLS handshakes.
    pub fn config(&self) -> &Arc<ServerConfig> {
        &self.config
    }

    /// The certificate's channel binding data, which a client that uses channel binding must match.
    pub fn binding(&self) -> Option<&Binding> {
        self.binding.as_ref()
    }
}

/// The present certificate; may be renewed while clients are connected.
#[derive(Default)]
pub struct TlsSource(RwLock<Option<Tls>>);

impl TlsSource {
    /// None at first.
    pub fn new(tls: Option<Tls>) -> Self {
        Self(RwLock::new(tls))
    }

    /// For handshakes from now on.
    pub fn set(&self, tls: Option<Tls>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = tls;
    }

    /// The present one.
    pub fn now(&self) -> Option<Tls> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The fault of a client's certificate and its remedy, if a handshake has failed because of that.
pub(crate) fn bad_certificate(error: &std::io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<rustls::Error>()?;
    let rustls::Error::InvalidCertificate(fault) = error else { return None };
    let remedy = match fault {
        Fault::UnknownIssuer => {
            ". Add its CA to gateway.client_ca, or the intermediate CAs to the client's file"
        }
        Fault::UnknownRevocationStatus => ". Each CA of its chain needs a list in client_crl",
        Fault::ExpiredRevocationList => ". Renew the list in client_crl",
        Fault::UnsupportedSignatureAlgorithmContext { .. }
        | Fault::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            ". Issue it with SHA-2, and keys of RSA from 2048 bits, P-256, P-384 or Ed25519"
        }
        _ => "",
    };
    Some(format!("{error}{remedy}"))
}
