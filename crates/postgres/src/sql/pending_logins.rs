//! Limits the logins that are under way.
//!
//! A login that waits for a lock on a catalog ignores its client's timeouts, outlives the client, and
//! counts towards `max_connections`. So callers that give up and try again would fill the server.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Most logins of one pool to one database.
const PENDING_MAX: usize = 2;

/// The logins by database, because most catalogs belong to one. Clones count together.
#[derive(Debug, Clone, Default)]
pub(super) struct PendingLogins(Arc<Mutex<BTreeMap<String, Weak<Semaphore>>>>);

impl PendingLogins {
    /// Waits until another login may begin. It counts until the result is dropped.
    pub(super) async fn begin(&self, database: &str) -> Option<OwnedSemaphorePermit> {
        let turns = {
            let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            all.retain(|_, turns| turns.strong_count() > 0);
            let known = all.get(database).and_then(Weak::upgrade);
            let turns = known.unwrap_or_else(|| Arc::new(Semaphore::new(PENDING_MAX)));
            all.insert(database.to_owned(), Arc::downgrade(&turns));
            turns
        };
        turns.acquire_owned().await.ok()
    }

    pub(super) fn any(&self) -> bool {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.values().any(|turns| turns.strong_count() > 0)
    }
}
