//! A superuser's session for work that must be able to stop at any moment.

use tokio::task::JoinSet;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage, SimpleQueryRow};

use super::Admin;
use crate::base::Error;

/// How soon PostgreSQL notices that the session was dropped, and how long a statement waits for a
/// lock. After `deadlock_timeout`, such a wait would cancel autovacuum.
const PATIENCE: &str = "100ms";
/// The longest statement. Its snapshot keeps `VACUUM` from removing rows.
const STATEMENT_MAX: &str = "10min";

/// Dropping it closes the socket, which ends a running statement. A pool's connection would wait
/// for the answer first.
pub(super) struct Background {
    client: Client,
    _connection: JoinSet<Result<(), tokio_postgres::Error>>,
}

impl Admin {
    pub(super) async fn background(&self, database: &str) -> Result<Background, Error> {
        self.superuser().await;
        let login = self.upkeep_login(database);
        let (client, connection) = login.connect(NoTls).await.map_err(Error::Connect)?;
        let mut task = JoinSet::new();
        task.spawn(connection);
        let session = Background { client, _connection: task };
        let settings = format!(
            "SET client_connection_check_interval = '{PATIENCE}'; SET lock_timeout = '{PATIENCE}'; \
             SET statement_timeout = '{STATEMENT_MAX}'; SET citus.enable_ddl_propagation = off"
        );
        session.rows("set the limits of a session", &settings).await?;
        Ok(session)
    }
}

impl Background {
    pub(super) async fn rows(
        &self,
        action: &'static str,
        sql: &str,
    ) -> Result<Vec<SimpleQueryRow>, Error> {
        let answer = self.client.simple_query(sql).await;
        let messages = answer.map_err(|source| Error::Sql { action, source })?;
        let rows = messages.into_iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        });
        Ok(rows.collect())
    }
}
