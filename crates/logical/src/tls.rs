//! TLS to a gateway whose certificate no known CA has signed.
//!
//! The handshake accepts any certificate. The login then proves the server's identity: with channel
//! binding, SCRAM succeeds only if the certificate's owner knows the password. libpq does the same
//! with `channel_binding=require`. Gateways can therefore use any CA, and change it.

use std::sync::Arc;

use bytes::BytesMut;
use quorate_sql::unverified_tls;
use quorate_wire::binding::Binding;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::Error;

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
