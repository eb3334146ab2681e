//! Keeps the list of damaged pages up to date: verifies the pages that PostgreSQL's log and other nodes
//! name, finds their relations, and notices when they are intact again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::damage::reported_by_others;
use quorate_link::clock;
use tokio::time::timeout;

use crate::database::Database;
use crate::node::Node;
use crate::shared::causes::describe;
use crate::shared::limits::DATA_LOOK;

/// Time between two verifications of the listed pages.
const RECHECK_EVERY: Duration = Duration::from_secs(3);
/// Pause after a relation could not be named. The catalog may be the damaged relation, and each attempt
/// then logs an error.
const NAMING_RETRY: Duration = Duration::from_secs(30);
/// Longest round of naming, during which no new page is verified.
const NAMING_MAX: Duration = Duration::from_secs(3);

/// Runs until the process ends.
pub(crate) async fn run(node: Arc<Node>) {
    let Some(database) = node.parts.database.clone() else { return };
    let (mut recheck_due, mut naming_due) = (clock::now(), clock::now());
    loop {
        quorate_tasks::tick(DATA_LOOK).await;
        let mut suspects = database.server.take_suspect_pages();
        suspects.extend(node.with_view(reported_by_others));
        database.damage.suspect(suspects).await;
        if clock::now() >= recheck_due {
            database.damage.recheck().await;
            recheck_due = clock::now() + RECHECK_EVERY;
        }
        if clock::now() >= naming_due
            && database.status().is_some()
            && timeout(NAMING_MAX, name_relations(&database)).await != Ok(true)
        {
            naming_due = clock::now() + NAMING_RETRY;
        }
    }
}

/// Returns whether all listed pages have a name now.
async fn name_relations(database: &Database) -> bool {
    let unnamed = database.damage.pages().into_iter().filter(|known| known.relation.is_none());
    let files: BTreeSet<_> = unnamed.map(|known| known.page.file).collect();
    let mut has_all = true;
    for file in files {
        let named = Box::pin(database.admin.relation_of(&file)).await;
        let log = |error: &_| tracing::debug!(file, error = describe(error), "no relation found");
        match named.inspect_err(log) {
            Ok(Some(relation)) => database.damage.name(&file, &relation).await,
            Ok(None) | Err(_) => has_all = false,
        }
    }
    has_all
}
