//! Logs in at a PostgreSQL that Quorate does not run.
//!
//! The local walreceiver keeps its connection to the relay, which is how an election stops it. So
//! Quorate logs in for it, and no file of PostgreSQL has the password.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{self, ScramSha256};
use postgres_protocol::message::frontend;
use quorate_core::state::Source;
use quorate_replication::BoxStream;
use quorate_wire::backend::{AUTHENTICATION, DATA_ROW, ERROR, Fields, READY};
use quorate_wire::binding::Binding;
use quorate_wire::frame::{self, Message};
use quorate_wire::{Startup, replication};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_postgres::config::{ChannelBinding, Config, Host, SslMode};

use super::limits::{ANSWER_WAIT, MESSAGE_BYTES_MAX};

/// The steps of a login, as the protocol numbers them.
const ACCEPTED: u32 = 0;
const PLAIN: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

/// A connection string.
#[derive(Clone)]
pub struct Login {
    config: Arc<Config>,
    /// `host:port` of each server.
    pub hosts: Vec<String>,
}

/// A connection that is ready for a query.
pub struct Session {
    io: BoxStream,
    pub(super) unread: BytesMut,
    /// The server's messages from its acceptance on.
    pub(super) greeting: Vec<Message>,
}

impl Login {
    /// Reads a connection string. `password` counts if the string has none.
    ///
    /// # Errors
    /// What is wrong. It quotes nothing, because any word may be a part of the password.
    pub fn parse(text: &str, password: Option<&str>) -> Result<Self, String> {
        let usage = || {
            "the connection string needs host (TCP) and user. It may have port, password, \
                        sslmode (disable, prefer or require) and channel_binding"
                .to_owned()
        };
        let mut config: Config = text.parse().map_err(|_| usage())?;
        if let (None, Some(password)) = (config.get_password(), password) {
            config.password(password);
        }
        let ports = config.get_ports();
        let address = |(nth, host): (usize, &Host)| {
            let port = ports.get(nth).or(ports.first()).unwrap_or(&quorate_postgres::PORT);
            let Host::Tcp(host) = host else { return None };
            Some(if host.contains(':') {
                format!("[{host}]:{port}")
            } else {
                format!("{host}:{port}")
            })
        };
        let hosts: Option<Vec<_>> = config.get_hosts().iter().enumerate().map(address).collect();
        let is_whole = |hosts: &Vec<_>| {
            !hosts.is_empty()
                && config.get_user().is_some()
                && (ports.len() <= 1 || ports.len() == hosts.len())
        };
        let hosts = hosts.filter(is_whole).ok_or_else(usage)?;
        Ok(Self { config: Arc::new(config), hosts })
    }

    /// The login of a source.
    ///
    /// # Errors
    /// If it is no server.
    pub fn of(source: &Source) -> Result<Self, String> {
        let Source::Server { login, password, .. } = source else {
            return Err(format!("{source} is no server"));
        };
        Self::parse(&login.0, password.as_ref().map(|password| password.0.as_str()))
    }

    /// Opens a session for physical replication, or else for SQL in the database `postgres`.
    ///
    /// # Errors
    /// The network's error with its kind, or the server's message.
    pub async fn open(&self, host: &str, replicates: bool) -> io::Result<Session> {
        let opened = async {
            let (io, binding) = self.connect(host).await?;
            let mut session = Session { io, unread: BytesMut::new(), greeting: Vec::new() };
            let startup = Startup::new(&[
                ("user", self.config.get_user().unwrap_or_default()),
                ("database", "postgres"),
                ("replication", if replicates { "true" } else { "false" }),
                ("application_name", "quorate-follower"),
                ("search_path", "pg_catalog"),
            ]);
            session.send(&startup.encode()).await?;
            let accepted = self.authenticate(&mut session, binding).await?;
            session.greeting = [accepted].into_iter().chain(session.until_ready().await?).collect();
            Ok(session)
        };
        timeout(ANSWER_WAIT, Box::pin(opened)).await.map_err(|_| io::ErrorKind::TimedOut)?
    }

    async fn connect(&self, host: &str) -> io::Result<(BoxStream, Option<Binding>)> {
        let (mut tcp, mode) = (TcpStream::connect(host).await?, self.config.get_ssl_mode());
        quorate_link::tune(&tcp)?;
        if mode == SslMode::Disable {
            return Ok((Box::new(tcp), None));
        }
        let mut request = BytesMut::new();
        frontend::ssl_request(&mut request);
        tcp.write_all(&request).await?;
        match tcp.read_u8().await? {
            b'S' => {}
            b'N' if mode == SslMode::Prefer => return Ok((Box::new(tcp), None)),
            b'N' => return Err(io::Error::other("the server has no TLS, which sslmode requires")),
            _ => return Err(io::Error::other("the port does not answer as PostgreSQL does")),
        }
        let config = Arc::new(quorate_sql::unverified_tls(rustls::ALL_VERSIONS)?);
        let name = ServerName::from(tcp.peer_addr()?.ip());
        let tls = tokio_rustls::TlsConnector::from(config).connect(name, tcp).await?;
        let certificate = tls.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let binding = certificate.and_then(|der| Binding::of_certificate(der));
        Ok((Box::new(tls), binding))
    }

    /// Returns the server's acceptance.
    async fn authenticate(
        &self,
        session: &mut Session,
        binding: Option<Binding>,
    ) -> io::Result<Message> {
        let first = session.message().await?;
        let mut body = first.body.clone();
        let step = body.try_get_u32().ok().filter(|_| first.tag == AUTHENTICATION);
        let binds = step == Some(SASL)
            && self.config.get_channel_binding() != ChannelBinding::Disable
            && body.split(|b| *b == 0).any(|name| name == sasl::SCRAM_SHA_256_PLUS.as_bytes());
        let binding = binding.filter(|_| binds);
        if binding.is_none() && self.config.get_channel_binding() == ChannelBinding::Require {
            return Err(io::Error::other("the server offers no channel binding"));
        }
        let missing = || io::Error::other("the server wants a password: set PGPASSWORD");
        let (password, mut out) = (self.config.get_password().ok_or_else(missing), BytesMut::new());
        match step {
            Some(ACCEPTED) => return Ok(first),
            Some(PLAIN) => frontend::password_message(password?, &mut out)?,
            Some(MD5) => {
                let (user, salt) =
                    (self.config.get_user().unwrap_or_default(), body.try_get_u32()?);
                let hash = md5_hash(user.as_bytes(), password?, salt.to_be_bytes());
                frontend::password_message(hash.as_bytes(), &mut out)?;
            }
            Some(SASL) => session.scram(password?, binding).await?,
            _ => return Err(io::Error::other("the server wants another login than by password")),
        }
        session.send(&out).await?;
        session.step(ACCEPTED).await
    }
}

impl Drop for Session {
    /// Logs out. A server logs each connection that just ends.
    fn drop(&mut self) {
        if self.greeting.is_empty() {
            return;
        }
        let (mut io, mut out) = (self.take_io(), BytesMut::new());
        frontend::terminate(&mut out);
        tokio::spawn(async move {
            timeout(ANSWER_WAIT, async { io.write_all(&out).await.and(io.shutdown().await) }).await
        });
    }
}

impl Session {
    /// Takes the connection away, for a tunnel.
    pub(super) fn take_io(&mut self) -> BoxStream {
        std::mem::replace(&mut self.io, Box::new(tokio::io::empty()))
    }

    /// Runs a short query. A null is an empty text.
    ///
    /// # Errors
    /// As for [`Login::open`]. The session is unusable then.
    pub async fn rows(&mut self, query: &str) -> io::Result<Vec<Vec<String>>> {
        let mut out = BytesMut::new();
        replication::put_query(&mut out, query);
        self.send(&out).await?;
        let answer = timeout(ANSWER_WAIT, self.until_ready())
            .await
            .map_err(|_| io::ErrorKind::TimedOut)??;
        let row = |message: &Message| {
            let columns = replication::text_columns(&message.body).map_err(io::Error::other)?;
            Ok(columns
                .into_iter()
                .map(|v| String::from_utf8_lossy(&v.unwrap_or_default()).into_owned())
                .collect())
        };
        answer.iter().filter(|message| message.tag == DATA_ROW).map(row).collect()
    }

    /// A setting that the server has reported at login.
    pub fn reported(&self, name: &str) -> Option<&str> {
        self.greeting.iter().filter(|message| message.tag == b'S').find_map(|message| {
            let text = str::from_utf8(&message.body).ok()?;
            text.strip_prefix(name)?.strip_prefix('\0')?.strip_suffix('\0')
        })
    }

    async fn scram(&mut self, password: &[u8], binding: Option<Binding>) -> io::Result<()> {
        let (name, binding) = match binding.map(|binding| binding.as_bytes().to_vec()) {
            Some(hash) => {
                (sasl::SCRAM_SHA_256_PLUS, sasl::ChannelBinding::tls_server_end_point(hash))
            }
            None => (sasl::SCRAM_SHA_256, sasl::ChannelBinding::unsupported()),
        };
        let (mut scram, mut out) = (ScramSha256::new(password, binding), BytesMut::new());
        frontend::sasl_initial_response(name, scram.message(), &mut out)?;
        self.send(&out.split()).await?;
        scram.update(&self.step(SASL_CONTINUE).await?.body[4..])?;
        frontend::sasl_response(scram.message(), &mut out)?;
        self.send(&out).await?;
        scram.finish(&self.step(SASL_FINAL).await?.body[4..])
    }

    async fn step(&mut self, step: u32) -> io::Result<Message> {
        let message = self.message().await?;
        let fits = message.tag == AUTHENTICATION && message.body.starts_with(&step.to_be_bytes());
        fits.then_some(message)
            .ok_or_else(|| io::Error::other("the server skipped a step of the login"))
    }

    async fn until_ready(&mut self) -> io::Result<Vec<Message>> {
        let (mut all, mut bytes) = (Vec::<Message>::new(), 0);
        while all.last().is_none_or(|last| last.tag != READY) {
            let message = self.message().await?;
            bytes += size_of::<Message>() + message.body.len();
            if bytes > MESSAGE_BYTES_MAX {
                return Err(io::Error::other("the server's answer is too long"));
            }
            all.push(message);
        }
        Ok(all)
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.io.write_all(bytes).await?;
        self.io.flush().await
    }

    async fn message(&mut self) -> io::Result<Message> {
        loop {
            match frame::take(&mut self.unread, MESSAGE_BYTES_MAX).map_err(io::Error::other)? {
                Some(Message { tag: ERROR, body }) => {
                    let error = Fields::parse(&body).map_err(io::Error::other)?;
                    let is_denied = error.code().starts_with("28") || error.code() == "42501";
                    let kind = if is_denied {
                        io::ErrorKind::PermissionDenied
                    } else {
                        io::ErrorKind::Other
                    };
                    return Err(io::Error::new(kind, error.message()));
                }
                Some(message) => return Ok(message),
                None if self.io.read_buf(&mut self.unread).await? == 0 => {
                    return Err(io::Error::other("the server closed the connection"));
                }
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_string_names_each_host_and_no_error_quotes_it() {
        let hosts = |text| Login::parse(text, None).map(|login| login.hosts.join(" "));
        assert_eq!(hosts("host=a,::1 user=r").unwrap(), "a:5432 [::1]:5432");
        assert_eq!(hosts("postgresql://r@a:1,b:2").unwrap(), "a:1 b:2");
        for wrong in [
            "host=a",
            "host=/tmp user=r",
            "host=a user=r password=x hunter2",
            "host=a user=r sslmode=verify-full",
        ] {
            assert!(!hosts(wrong).unwrap_err().contains("hunter2"));
        }
    }
}
