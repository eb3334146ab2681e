//! Records the bytes between regions, decrypted.
//!
//! The tap has the gateways' own certificate and key, so the channel binding of logins still holds.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Result;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

type Recording = Arc<Mutex<Vec<Vec<u8>>>>;

/// Taps for any number of gateways.
pub(super) struct Taps {
    runtime: tokio::runtime::Runtime,
    dir: tempfile::TempDir,
    acceptor: TlsAcceptor,
    connector: TlsConnector,
    /// The bytes of each direction of each connection.
    recording: Recording,
}

impl Taps {
    pub(super) fn new() -> Result<Self> {
        let pair = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
        let dir = tempfile::tempdir()?;
        std::fs::set_permissions(dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        std::fs::write(dir.path().join("tap.crt"), pair.cert.pem())?;
        std::fs::write(dir.path().join("tap.key"), pair.signing_key.serialize_pem())?;
        let certificate: CertificateDer<'static> = pair.cert.der().clone();
        let key = PrivateKeyDer::Pkcs8(pair.signing_key.serialize_der().into());
        let mut roots = RootCertStore::empty();
        roots.add(certificate.clone())?;
        #[expect(deprecated, reason = "ring has no post-quantum key exchange: see SECURITY.md")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self {
            runtime: tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()?,
            dir,
            acceptor: Arc::new(server).into(),
            connector: Arc::new(client).into(),
            recording: Recording::default(),
        })
    }

    /// The lines of quorate.toml that give a gateway the taps' certificate.
    pub(super) fn config(&self) -> String {
        format!(
            "[tls]\ncertificate = '{0}/tap.crt'\nkey = '{0}/tap.key'",
            self.dir.path().display()
        )
    }

    /// Starts a tap before a gateway, and returns its address.
    pub(super) fn before(&self, gateway: SocketAddr) -> Result<SocketAddr> {
        let listener = self.runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let address = listener.local_addr()?;
        let shared = (self.acceptor.clone(), self.connector.clone(), Arc::clone(&self.recording));
        self.runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(Box::pin(relay(client, gateway, shared.clone())));
            }
        });
        Ok(address)
    }

    /// Whether this text has passed a tap.
    pub(super) fn saw(&self, text: &str) -> bool {
        let recording = self.recording.lock().unwrap_or_else(PoisonError::into_inner);
        recording.iter().any(|bytes| String::from_utf8_lossy(bytes).contains(text))
    }
}

async fn relay(
    mut client: TcpStream,
    gateway: SocketAddr,
    (acceptor, connector, recording): (TlsAcceptor, TlsConnector, Recording),
) -> Result<()> {
    let mut server = TcpStream::connect(gateway).await?;
    // The request for TLS, and its answer.
    server.write_u64(client.read_u64().await?).await?;
    client.write_u8(server.read_u8().await?).await?;
    let client = tokio::io::split(acceptor.accept(client).await?);
    let server =
        tokio::io::split(connector.connect(ServerName::try_from("localhost")?, server).await?);
    tokio::select! {
        ended = copy(client.0, server.1, &recording) => ended,
        ended = copy(server.0, client.1, &recording) => ended,
    }
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    recording: &Recording,
) -> Result<()> {
    let lock = || recording.lock().unwrap_or_else(PoisonError::into_inner);
    let place = {
        let mut all = lock();
        all.push(Vec::new());
        all.len() - 1
    };
    let mut bytes = Vec::with_capacity(1 << 16);
    while from.read_buf(&mut bytes).await? > 0 {
        lock()[place].extend(&bytes);
        to.write_all(&bytes).await?;
        to.flush().await?;
        bytes.clear();
    }
    Ok(())
}
