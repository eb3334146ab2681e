//! The route that names the unlogged tables.

use std::time::Duration;

use quorate_api::unlogged::{Unlogged, UnloggedTables};
use quorate_postgres::UnloggedSearch;
use tokio::time::timeout;

use crate::context::{Api, Reply, Routes, forward, writer_name};
use crate::web::problem::unavailable;

/// How long the databases are searched. A switchover begins only afterwards.
const SEARCH_TIME: Duration = Duration::from_secs(3);
/// Longest wait for the result, also from another node.
const ANSWER_WAIT: Duration = Duration::from_secs(4);
/// How long a result is reused. A search logs in to each database, and the route needs no token.
const REUSE: Duration = Duration::from_millis(500);

/// The routes.
pub(super) fn routes() -> Routes {
    Routes::default().on::<Unlogged>(unlogged)
}

async fn unlogged(api: Api, (): ()) -> Reply<Unlogged> {
    find(&api).await.ok_or_else(|| unavailable("no server has listed its tables: try again"))
}

/// Asks the writer, whose catalogs are the newest. If there is none, or it runs an older release,
/// this node's copy answers.
pub(super) async fn find(api: &Api) -> Option<UnloggedTables> {
    let found = async {
        match forward::<Unlogged>(api, writer_name(api).ok(), &()).await {
            Some(Ok(tables)) => Some(tables),
            Some(Err(_)) | None => {
                api.unlogged.get(REUSE, ANSWER_WAIT, Box::pin(search(api))).await
            }
        }
    };
    timeout(ANSWER_WAIT, Box::pin(found)).await.ok()?
}

async fn search(api: &Api) -> Option<UnloggedTables> {
    let found = api.node.parts.database.as_ref()?.admin.unlogged_tables(SEARCH_TIME).await;
    let UnloggedSearch { count, names, unread_databases } = found.ok()?;
    Some(UnloggedTables { count, names, unread_databases })
}
