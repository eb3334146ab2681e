//! Watches on the writer how many transaction IDs are left.

use std::sync::Arc;

use quorate_core::limits::IDS_LEFT_WARNING;
use tokio::time::timeout;

use crate::node::Node;
use crate::shared::limits::WRAPAROUND_EVERY;

/// Looks at the beginning of each term, and then regularly. Runs until the process ends.
pub(crate) async fn run(node: Arc<Node>) {
    let Some(database) = node.parts.database.clone() else { return };
    let mut reigning = node.reigning.subscribe();
    loop {
        if reigning.borrow_and_update().is_none() {
            node.vitals.set_wraparound(None);
        } else if let Ok(found) = database.admin.wraparound().await {
            node.vitals.set_wraparound(Some(found).filter(|found| found.left < IDS_LEFT_WARNING));
        }
        let _ = timeout(WRAPAROUND_EVERY, reigning.changed()).await;
    }
}
