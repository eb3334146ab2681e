//! Logs in at another cluster's gateway, or at the local server's private socket.

use std::path::Path;

use bytes::{Buf, Bytes, BytesMut};
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256_PLUS, ScramSha256};
use postgres_protocol::message::frontend;
use quorate_sql::TEXT_SETTINGS;
use quorate_wire::Startup;
use quorate_wire::backend::AUTHENTICATION;
use quorate_wire::frame::Message;
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::limits::{ANSWER_WAIT, LOGIN_WAIT};
use crate::{Connection, Error, tls};

/// The steps of a login, as the protocol numbers them.
const ACCEPTED: u32 = 0;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

/// A role in a database.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// The database.
    pub database: String,
    /// The role.
    pub role: String,
    /// The role's password. It must be random: an impostor can try guesses offline.
    pub password: String,
}

impl Connection {
    /// Opens a connection for SQL to `host:port`. The server must prove that it knows the password.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn open(address: &str, login: &Login) -> Result<Self, Error> {
        Self::with(address, login, &[]).await
    }

    /// Opens a connection to a socket that asks for no password. Its statements have no time limit.
    /// `parameters` name at least the user and the database.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn local(socket: &Path, parameters: &[(&str, &str)]) -> Result<Self, Error> {
        let opened = async {
            let mut this = Self::over(UnixStream::connect(socket).await?, None);
            this.send(Startup::new(&[parameters, &TEXT_SETTINGS].concat()).encode()).await?;
            this.finish_login().await
        };
        timeout(LOGIN_WAIT, opened).await.map_err(|_| Error::Silent(LOGIN_WAIT))?
    }

    /// Opens a connection with further startup parameters.
    pub(crate) async fn with(
        address: &str,
        login: &Login,
        more: &[(&str, &str)],
    ) -> Result<Self, Error> {
        let opened = timeout(LOGIN_WAIT, Box::pin(Self::log_in(address, login, more))).await;
        opened.map_err(|_| Error::Silent(LOGIN_WAIT))?
    }

    async fn log_in(address: &str, login: &Login, more: &[(&str, &str)]) -> Result<Self, Error> {
        let (tls, binding) = tls::connect(address).await?;
        let mut this = Self::over(tls, Some(ANSWER_WAIT));
        let who = [
            ("user", login.role.as_str()),
            ("database", login.database.as_str()),
            ("application_name", "quorate region"),
            // PostgreSQL overestimates queries of its catalogs, and would compile them for seconds.
            ("jit", "off"),
        ];
        this.send(Startup::new(&[&who, more, &TEXT_SETTINGS].concat()).encode()).await?;
        let offered = this.login_step(SASL).await?;
        if !offered.split(|b| *b == 0).any(|name| name == SCRAM_SHA_256_PLUS.as_bytes()) {
            return Err(Error::Unproven);
        }
        let binding = ChannelBinding::tls_server_end_point(binding.as_bytes().to_vec());
        let mut scram = ScramSha256::new(login.password.as_bytes(), binding);
        let mut out = BytesMut::new();
        frontend::sasl_initial_response(SCRAM_SHA_256_PLUS, scram.message(), &mut out)?;
        this.send(out.split()).await?;
        scram.update(&this.login_step(SASL_CONTINUE).await?)?;
        frontend::sasl_response(scram.message(), &mut out)?;
        this.send(out).await?;
        scram.finish(&this.login_step(SASL_FINAL).await?)?;
        this.finish_login().await
    }

    async fn finish_login(mut self) -> Result<Self, Error> {
        self.login_step(ACCEPTED).await?;
        self.read_greeting().await?;
        Ok(self)
    }

    /// The data of the next step. Any other step would skip the server's proof.
    async fn login_step(&mut self, step: u32) -> Result<Bytes, Error> {
        let Message { tag, mut body } = self.message().await?;
        let is_expected = tag == AUTHENTICATION && body.try_get_u32().ok() == Some(step);
        if is_expected { Ok(body) } else { Err(Error::Unproven) }
    }
}
