//! Lists the files of a server's tables: for a backup's index, and to check a partial restore.

use quorate_backup::{TABLES_QUERY, TableFiles};
use quorate_sql::{Error, Server};
use tokio::time::timeout;

use crate::database::Database;
use crate::shared::limits::INDEX_DATABASE_WAIT;

const DATABASES: &str = "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2";

async fn databases(server: &Server) -> Result<Vec<String>, Error> {
    server.open().await?.list(DATABASES, &[]).await
}

async fn of_database(server: &Server, name: &str) -> Result<Vec<TableFiles>, Error> {
    server.database(name).open().await?.list(TABLES_QUERY, &[]).await
}

/// The users' tables of one database, or of all that accept connections.
///
/// # Errors
/// Any [`Error`].
pub async fn of_server(server: &Server, only: Option<&str>) -> Result<Vec<TableFiles>, Error> {
    let mut all = Vec::new();
    for name in databases(server).await? {
        if only.is_none_or(|only| only == name) {
            all.extend(of_database(server, &name).await?);
        }
    }
    Ok(all)
}

/// Leaves out a database that does not answer, because a restore keeps what no index lists.
pub async fn for_index(database: &Database) -> Vec<TableFiles> {
    let server = Server::local("PostgreSQL", database.admin.quiet_login("postgres").await);
    let names = timeout(INDEX_DATABASE_WAIT, Box::pin(databases(&server))).await;
    let mut all = Vec::new();
    for name in names.into_iter().flatten().flatten() {
        match timeout(INDEX_DATABASE_WAIT, Box::pin(of_database(&server, &name))).await {
            Ok(Ok(tables)) => all.extend(tables),
            _ => tracing::info!(database = name, "the backup's index lacks this database's tables"),
        }
    }
    all
}
