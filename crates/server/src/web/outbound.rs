//! Connections to the HTTP servers that receive alerts and events.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::http::request::Builder;
use hyper::{Method, Request, Uri};
use hyper_util::rt::TokioIo;
use quorate_sql::tls::{Roots, Verify, explained};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

/// Files where operating systems keep trusted CAs.
const SYSTEM_AUTHORITIES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The parts of an HTTP address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) tls: bool,
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) path: String,
}

impl Address {
    /// # Errors
    /// When this is no HTTP address. The error does not quote the address, which may contain a
    /// secret.
    pub(crate) fn parse(url: &str) -> Result<Self> {
        let uri: Uri = url.parse().context("the receiver's URL is not valid")?;
        let tls = match uri.scheme_str() {
            Some("http") => false,
            Some("https") => true,
            Some(_) | None => bail!("the URL must begin with http:// or https://"),
        };
        let Some(host) = uri.host() else { bail!("the URL names no host") };
        let port = uri.port_u16().unwrap_or(if tls { 443 } else { 80 });
        let path = uri.path_and_query().map_or("/", |p| p.as_str()).to_owned();
        Ok(Self { tls, host: host.trim_matches(['[', ']']).to_owned(), port, path })
    }

    /// Connects. Without a CA file, the system's CAs count.
    pub(crate) async fn connect(&self, ca: Option<PathBuf>) -> Result<Client> {
        let (host, port) = (self.host.as_str(), self.port);
        let stream = TcpStream::connect((host, port))
            .await
            .with_context(|| format!("cannot reach {host}:{port}"))?;
        stream.set_nodelay(true)?;
        if !self.tls {
            return Client::over(stream).await;
        }
        let name = ServerName::try_from(self.host.clone())?;
        let config = tokio::task::spawn_blocking(move || client_config(ca.as_deref())).await??;
        let stream = TlsConnector::from(config).connect(name, stream).await;
        Client::over(stream.map_err(|error| anyhow!(explained(error)))?).await
    }

    /// The head of a request that posts JSON.
    pub(crate) fn post(&self) -> Builder {
        Request::builder()
            .method(Method::POST)
            .uri(self.path.as_str())
            .header("host", format!("{}:{}", self.host, self.port))
            .header("content-type", "application/json")
            .header("user-agent", concat!("quorate/", env!("CARGO_PKG_VERSION")))
    }
}

/// A connection. Dropping it closes it.
pub(crate) struct Client {
    pub(crate) sender: SendRequest<Full<Bytes>>,
    _driver: JoinSet<hyper::Result<()>>,
}

impl Client {
    async fn over(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Result<Self> {
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        let mut driver = JoinSet::new();
        driver.spawn(connection);
        Ok(Self { sender, _driver: driver })
    }
}

/// Trusts the CAs in a file, or else those of the system.
pub(crate) fn client_config(ca: Option<&Path>) -> Result<Arc<ClientConfig>> {
    let bundle = match ca {
        Some(path) => path.to_owned(),
        None => SYSTEM_AUTHORITIES.iter().map(PathBuf::from).find(|p| p.exists()).context(
            "this host has no CA certificates: install ca-certificates, or set ca to a CA file",
        )?,
    };
    let text =
        std::fs::read(&bundle).with_context(|| format!("cannot read {}", bundle.display()))?;
    let setting = if ca.is_some() { "the receiver's CA file" } else { "the system's store" };
    let roots = Roots::from_pem(&text, setting)
        .with_context(|| format!("cannot use {}", bundle.display()))?;
    Ok(Arc::new(roots.client_config(Verify::Full)?))
}
