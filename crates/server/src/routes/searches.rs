//! What the review must search for in every database.

use std::time::Duration;

use quorate_advisor::review::Extensions;
use quorate_api::unlogged::UnloggedTables;
use quorate_postgres::ExtensionSearch;

use super::unlogged;
use crate::context::Api;

/// How long the databases are searched for extensions.
const SEARCH_TIME: Duration = Duration::from_secs(3);
/// Longest wait for the result.
const ANSWER_WAIT: Duration = Duration::from_secs(4);
/// How long a result is reused. A search logs in to each database, and the route needs no token.
const REUSE: Duration = Duration::from_millis(500);

/// The results. Each is `None` if no server has answered.
#[derive(Debug, Clone, Default)]
pub(crate) struct Searches {
    pub(crate) unlogged: Option<UnloggedTables>,
    pub(crate) extensions: Option<Extensions>,
}

pub(crate) async fn run(api: &Api) -> Searches {
    let unlogged = unlogged::find(api).await;
    let extensions = api.extensions.get(REUSE, ANSWER_WAIT, Box::pin(extensions(api))).await;
    Searches { unlogged, extensions }
}

async fn extensions(api: &Api) -> Option<Extensions> {
    let found = api.node.parts.database.as_ref()?.admin.compiled_extensions(SEARCH_TIME).await;
    let ExtensionSearch { functions, unread_databases } = found.ok()?;
    Some(Extensions { functions, unread_databases })
}
