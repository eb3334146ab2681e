//! Finds extensions' libraries that a standby's host lacks. As the writer, this node would fail all
//! statements that need them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::because::list;
use tokio::time::{sleep, timeout};

use crate::limits::{LIBRARIES_DATABASES, LIBRARIES_EVERY, LIBRARIES_MAX};
use crate::node::Node;

/// Checks a few databases at a time, in turn. Runs until the process ends.
pub(crate) async fn run(node: Arc<Node>) {
    let Some(database) = node.parts.database.clone() else { return };
    let mut missing: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut due = Vec::new();
    loop {
        sleep(LIBRARIES_EVERY).await;
        if due.is_empty() {
            let listed = timeout(LIBRARIES_EVERY, database.admin.replayed_databases()).await;
            let Ok(Ok(names)) = listed else { continue };
            // A writer only repeats the checks that failed while it was a standby.
            let names: BTreeSet<_> = names.into_iter().chain(missing.keys().cloned()).collect();
            due.extend(names);
        }
        for name in due.split_off(due.len().saturating_sub(LIBRARIES_DATABASES)) {
            match timeout(LIBRARIES_EVERY, database.admin.missing_libraries(&name)).await {
                Ok(Ok(libraries)) if !libraries.is_empty() => missing.insert(name, libraries),
                // After an error, the database may be gone.
                Ok(_) => missing.remove(&name),
                Err(_) => continue,
            };
        }
        let all: BTreeSet<_> = missing.values().flatten().cloned().collect();
        let all: Vec<_> = all.into_iter().take(LIBRARIES_MAX).collect();
        if node.vitals.set_missing_libraries(all.clone()) && !all.is_empty() {
            tracing::warn!(
                "this node lacks libraries that functions need: {}. Install the extensions' \
                 packages here",
                list(all)
            );
        }
    }
}
