//! Runs the servers on which a check of an upgrade or a copy tries a schema.

use quorate_postgres::{Install, rehearsal};
use quorate_sql::Error;

use crate::database::Database;
use crate::database::spare::Spare;
use crate::shared::progress::failed;

/// Does one rehearsal at a time, and removes its servers afterwards.
pub async fn rehearse<T>(
    database: &Database,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let _turn = database.spares.rehearsal_turn.lock().await;
    rehearsal::clear(&database.options).await.map_err(failed)?;
    let result = work.await;
    rehearsal::clear(&database.options).await.map_err(failed)?;
    result
}

/// Removes the servers of a rehearsal that was interrupted.
pub async fn clean_up(database: &Database) {
    if rehearsal::has_leftovers(&database.options)
        && let Ok(_turn) = database.spares.rehearsal_turn.try_lock()
        && let Err(error) = rehearsal::clear(&database.options).await
    {
        tracing::debug!(%error, "cannot remove the files of a rehearsal");
    }
}

/// A server with these programs that has no directory yet.
pub async fn server(database: &Database, install: Install) -> Result<Spare, Error> {
    Spare::at(database, rehearsal::server(&database.options, install).map_err(failed)?).await
}

/// An empty server of the node's version, which runs with the document's settings.
pub async fn empty_server(database: &Database) -> Result<Spare, Error> {
    let empty = server(database, database.options.install.clone()).await?;
    let login = empty.admin.superuser_login("postgres");
    rehearsal::create(&empty.options, login.get_user().unwrap_or_default())
        .await
        .map_err(failed)?;
    empty.start(database, None).await?;
    Ok(empty)
}
