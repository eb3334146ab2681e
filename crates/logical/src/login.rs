//! Logs in at another cluster's gateway, or at the local server's private socket.

use std::path::Path;

use quorate_link::Resolver;
use quorate_sql::{Conninfo, TEXT_SETTINGS, Trust};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::limits::{ANSWER_WAIT, LOGIN_WAIT};
use crate::{Connection, Error};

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
            let socket = UnixStream::connect(socket).await?;
            let parameters = [parameters, &TEXT_SETTINGS].concat();
            Self::after_login(quorate_sql::log_in_locally(socket, &parameters).await?, None).await
        };
        timeout(LOGIN_WAIT, opened).await.map_err(|_| Error::Silent(LOGIN_WAIT))?
    }

    /// Opens a connection with further startup parameters.
    pub(crate) async fn with(
        address: &str,
        login: &Login,
        more: &[(&str, &str)],
    ) -> Result<Self, Error> {
        Resolver::system().resolve(address).await?;
        let opened = timeout(LOGIN_WAIT, Box::pin(Self::log_in(address, login, more))).await;
        opened.map_err(|_| Error::Silent(LOGIN_WAIT))?
    }

    async fn log_in(address: &str, login: &Login, more: &[(&str, &str)]) -> Result<Self, Error> {
        let tcp = Resolver::system().connect(address).await?;
        tcp.set_nodelay(true)?;
        let to = Conninfo::default().with("user", &login.role).with("password", &login.password);
        let own = [
            ("database", login.database.as_str()),
            ("application_name", "quorate region"),
            // PostgreSQL overestimates queries of its catalogs, and would compile them for seconds.
            ("jit", "off"),
        ];
        let parameters = [&own, more, &TEXT_SETTINGS].concat();
        let accepted =
            quorate_sql::log_in(tcp, &to, address, Trust::ChannelBinding, &parameters).await?;
        Self::after_login(accepted, Some(ANSWER_WAIT)).await
    }
}
