//! TLS to a gateway whose certificate no known CA has signed.
//!
//! The handshake accepts any certificate. The login then proves the server's identity: with channel
//! binding, SCRAM succeeds only if the certificate's owner knows the password. libpq does the same
//! with `channel_binding=require`. Gateways can therefore use any CA, and change it.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use quorate_wire::binding::Binding;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::{Error, handshake_signatures};

/// Connects to `host:port`. The caller must log in with the returned binding.
pub(crate) async fn connect(address: &str) -> Result<(TlsStream<TcpStream>, Binding), Error> {
    let mut tcp = TcpStream::connect(address).await?;
    tcp.set_nodelay(true)?;
    let mut request = BytesMut::new();
    postgres_protocol::message::frontend::ssl_request(&mut request);
    tcp.write_all(&request).await?;
    if tcp.read_u8().await? != b'S' {
        return Err(Error::Unproven);
    }
    let config = unverified_tls(&[&rustls::version::TLS13])?;
    let name = ServerName::from(tcp.peer_addr()?.ip());
    let tls = TlsConnector::from(Arc::new(config)).connect(name, tcp).await?;
    let certificate = tls.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let binding = certificate.and_then(|der| Binding::of_certificate(der));
    Ok((tls, binding.ok_or(Error::Unproven)?))
}

/// A client configuration that accepts any certificate. The caller must check the server's identity
/// by other means, or send no secrets.
///
/// # Errors
/// When rustls supports none of the versions.
pub fn unverified_tls(versions: &[&'static SupportedProtocolVersion]) -> io::Result<ClientConfig> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = Arc::new(HoldsItsKey(provider.signature_verification_algorithms));
    Ok(ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth())
}

/// Checks only that the server has the private key of its certificate.
#[derive(Debug)]
struct HoldsItsKey(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for HoldsItsKey {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        handshake_signatures::verify_tls12(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        handshake_signatures::verify_tls13(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
