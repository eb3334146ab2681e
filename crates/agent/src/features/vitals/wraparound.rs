//! Watches on the writer how many transaction IDs are left.

use std::sync::Arc;

use quorate_core::limits::IDS_LEFT_WARNING;
use tokio::time::timeout;

use super::Host;
use crate::shared::limits::WRAPAROUND_EVERY;

/// Looks at the beginning of each term, and then regularly. Runs until the process ends.
pub(crate) async fn run(host: Arc<Host>) {
    let Some(database) = host.node.parts.database.clone() else { return };
    let mut reigning = host.node.reigning.subscribe();
    loop {
        if reigning.borrow_and_update().is_none() {
            host.set_wraparound(None);
        } else if let Ok(found) = database.admin.wraparound().await {
            host.set_wraparound(Some(found).filter(|found| found.left < IDS_LEFT_WARNING));
        }
        let _ = timeout(WRAPAROUND_EVERY, reigning.changed()).await;
    }
}
