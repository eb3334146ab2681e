//! Logs in on a connection whose messages the caller reads itself, such as one for replication.
//!
//! Invariant: with [`Trust::ChannelBinding`], the login succeeds only after the server has proved that
//! it knows the password.

use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{
    ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use postgres_protocol::message::frontend;
use quorate_wire::Startup;
use quorate_wire::backend::{AUTHENTICATION, ERROR, Fields};
use quorate_wire::binding::Binding;
use quorate_wire::frame::{self, Message};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_postgres::config::SslMode;
use tokio_rustls::TlsConnector;

use crate::limits::LOGIN_MESSAGE_MAX;
use crate::{Conninfo, unverified_tls};

/// The steps of a login, as the protocol numbers them.
const ACCEPTED: u32 = 0;
const PLAIN: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

const SKIPPED: LoginError = LoginError::Unacceptable("the server skipped a step of the login");

/// How the client knows that it has reached the right server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trust {
    /// By `sslmode`, `sslrootcert` and `channel_binding`, as with libpq.
    Libpq,
    /// By SCRAM with channel binding over TLS 1.3, which succeeds only if the certificate's owner knows
    /// the password. The server can therefore use any CA, and change it.
    ChannelBinding,
}

/// A connection, with or without TLS.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send + Sync {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Io for T {}

/// A connection whose login the server has accepted. The server's settings come next.
pub struct LoggedIn {
    /// The connection.
    pub io: Box<dyn Io>,
    /// The bytes that have arrived after the acceptance.
    pub unread: BytesMut,
}

/// Why a login has failed.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    /// The network, TLS or SCRAM has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The server has closed the connection.
    #[error("the server closed the connection")]
    Closed,
    /// The server offers no login that the client accepts.
    #[error("{0}")]
    Unacceptable(&'static str),
    /// The server has returned an error.
    #[error("{message}")]
    Server {
        /// The SQLSTATE.
        code: String,
        /// The server's message.
        message: String,
    },
    /// The server has violated the protocol.
    #[error(transparent)]
    Protocol(#[from] quorate_wire::Error),
}

/// Logs in on a new connection to `host`, as the user of `to`. The caller limits the time.
///
/// # Errors
/// Any [`LoginError`].
pub async fn log_in(
    tcp: TcpStream,
    to: &Conninfo,
    host: &str,
    trust: Trust,
    parameters: &[(&str, &str)],
) -> Result<LoggedIn, LoginError> {
    let (io, binding) = encrypt(tcp, to, host, trust).await?;
    let mut connection = LoggedIn { io, unread: BytesMut::new() };
    let startup = Startup::new(&[&[("user", to.get("user"))], parameters].concat());
    connection.send(&startup.encode()).await?;
    let (step, mut data) = connection.next_step().await?;
    let offers_binding =
        step == SASL && data.split(|byte| *byte == 0).any(|it| it == SCRAM_SHA_256_PLUS.as_bytes());
    let mode = if trust == Trust::ChannelBinding { "require" } else { to.get("channel_binding") };
    let binding = binding.filter(|_| offers_binding && mode != "disable");
    if binding.is_none() && mode == "require" {
        return Err(LoginError::Unacceptable("the server offers no channel binding"));
    }
    let password = to.get("password").as_bytes();
    match step {
        ACCEPTED => return Ok(connection),
        PLAIN | MD5 | SASL if password.is_empty() => {
            return Err(LoginError::Unacceptable("the server wants a password: set PGPASSWORD"));
        }
        PLAIN => connection.send_password(password).await?,
        MD5 => {
            let salt = data.try_get_u32().map_err(io::Error::from)?;
            let hash = md5_hash(to.get("user").as_bytes(), password, salt.to_be_bytes());
            connection.send_password(hash.as_bytes()).await?;
        }
        SASL => connection.scram(password, binding).await?,
        _ => {
            return Err(LoginError::Unacceptable(
                "the server wants another login than by password",
            ));
        }
    }
    connection.expect(ACCEPTED).await?;
    Ok(connection)
}

/// Logs in on a socket that asks for no password. `parameters` name at least the user.
///
/// # Errors
/// Any [`LoginError`].
pub async fn log_in_locally(
    socket: impl Io + 'static,
    parameters: &[(&str, &str)],
) -> Result<LoggedIn, LoginError> {
    let mut connection = LoggedIn { io: Box::new(socket), unread: BytesMut::new() };
    connection.send(&Startup::new(parameters).encode()).await?;
    connection.expect(ACCEPTED).await?;
    Ok(connection)
}

/// Begins TLS if both sides want it. Returns the hash of the server's certificate, too.
async fn encrypt(
    mut tcp: TcpStream,
    to: &Conninfo,
    host: &str,
    trust: Trust,
) -> Result<(Box<dyn Io>, Option<Binding>), LoginError> {
    let (mode, config) = match trust {
        Trust::Libpq => to.tls().map_err(io::Error::other)?,
        Trust::ChannelBinding => (SslMode::Require, unverified_tls(&[&rustls::version::TLS13])?),
    };
    if mode == SslMode::Disable {
        return Ok((Box::new(tcp), None));
    }
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    tcp.write_all(&request).await?;
    match tcp.read_u8().await? {
        b'S' => {}
        b'N' if mode == SslMode::Prefer => return Ok((Box::new(tcp), None)),
        b'N' => {
            return Err(LoginError::Unacceptable("the server has no TLS, which sslmode requires"));
        }
        _ => return Err(LoginError::Unacceptable("the port does not answer as PostgreSQL does")),
    }
    // Proxies of hosted servers choose the database by this name.
    let name = match ServerName::try_from(host.to_owned()) {
        Ok(name) => name,
        Err(error) if to.get("sslmode") == "verify-full" => {
            return Err(io::Error::other(error).into());
        }
        Err(_) => ServerName::from(tcp.peer_addr()?.ip()),
    };
    let tls = TlsConnector::from(Arc::new(config)).connect(name, tcp).await;
    let tls = tls.map_err(|error| io::Error::new(error.kind(), crate::tls::explained(error)))?;
    let certificate = tls.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let binding = certificate.and_then(|der| Binding::of_certificate(der));
    Ok((Box::new(tls), binding))
}

impl LoggedIn {
    async fn scram(&mut self, password: &[u8], binding: Option<Binding>) -> Result<(), LoginError> {
        let (mechanism, binding) = match binding.map(|binding| binding.as_bytes().to_vec()) {
            Some(hash) => (SCRAM_SHA_256_PLUS, ChannelBinding::tls_server_end_point(hash)),
            None => (SCRAM_SHA_256, ChannelBinding::unsupported()),
        };
        let mut scram = ScramSha256::new(password, binding);
        let mut out = BytesMut::new();
        frontend::sasl_initial_response(mechanism, scram.message(), &mut out)?;
        self.send(&out.split()).await?;
        scram.update(&self.expect(SASL_CONTINUE).await?)?;
        frontend::sasl_response(scram.message(), &mut out)?;
        self.send(&out).await?;
        Ok(scram.finish(&self.expect(SASL_FINAL).await?)?)
    }

    async fn send_password(&mut self, password: &[u8]) -> io::Result<()> {
        let mut out = BytesMut::new();
        frontend::password_message(password, &mut out)?;
        self.send(&out).await
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.io.write_all(bytes).await?;
        self.io.flush().await
    }

    /// The data of the next step. Any other step would skip the server's proof.
    async fn expect(&mut self, expected: u32) -> Result<Bytes, LoginError> {
        match self.next_step().await? {
            (step, data) if step == expected => Ok(data),
            _ => Err(SKIPPED),
        }
    }

    async fn next_step(&mut self) -> Result<(u32, Bytes), LoginError> {
        loop {
            match frame::take(&mut self.unread, LOGIN_MESSAGE_MAX)? {
                Some(Message { tag: AUTHENTICATION, mut body }) => {
                    return Ok((body.try_get_u32().map_err(|_| SKIPPED)?, body));
                }
                Some(Message { tag: ERROR, body }) => {
                    let fields = Fields::parse(&body)?;
                    let code = fields.code().into();
                    return Err(LoginError::Server { code, message: fields.message().into() });
                }
                Some(_) => return Err(SKIPPED),
                None if self.io.read_buf(&mut self.unread).await? == 0 => {
                    return Err(LoginError::Closed);
                }
                None => {}
            }
        }
    }
}
