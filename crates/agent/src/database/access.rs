//! Restores what Quorate needs in the database after somebody has changed roles or databases.

use std::sync::Arc;

use quorate_core::Moment;
use quorate_core::node::Server;
use quorate_link::clock;

use super::Database;
use crate::shared::limits::{ACCESS_EVERY, WARM_WAIT};

impl Database {
    /// Opens Quorate's connections before clients can take all, or lock a catalog that logins read.
    pub(super) async fn open_connections(&self) {
        if let Ok(Err(error)) = tokio::time::timeout(WARM_WAIT, self.admin.warm()).await {
            tracing::debug!(%error, "cannot open connections to PostgreSQL in advance");
        }
    }

    /// Keeps them open, with the settings that a writer gives their role, until dropped.
    pub(super) async fn keep_connections(&self) {
        loop {
            tokio::time::sleep(ACCESS_EVERY).await;
            if matches!(self.probes.fact(), Server::Standby | Server::Writer(_)) {
                // `quorate status` reports statements that keep failing.
                let _ = Box::pin(self.admin.renew_logged_sessions()).await;
                self.open_connections().await;
            }
        }
    }

    /// On a writer, restores what is missing at once, and then every [`ACCESS_EVERY`]. `last` is
    /// when that was done last.
    pub(super) fn keep_access(self: &Arc<Self>, last: &mut Option<Moment>) {
        if !matches!(self.probes.fact(), Server::Writer(_)) {
            *last = None;
            return;
        }
        let now = clock::now();
        if last.is_some_and(|at| now.since(at) < ACCESS_EVERY) {
            return;
        }
        *last = Some(now);
        let this = Arc::clone(self);
        tokio::spawn(async move {
            match tokio::time::timeout(ACCESS_EVERY, this.admin.keep_access()).await {
                Ok(Ok(Some(changed))) => tracing::warn!("{changed}"),
                Ok(Ok(None)) => {}
                // Users may lock the catalogs. `quorate status` reports statements that keep failing.
                Ok(Err(error)) if error.is_timed_out() => {}
                Ok(Err(error)) => {
                    tracing::warn!(%error, "cannot check the privileges of role quorate, trying again");
                }
                Err(_) => tracing::debug!("checking the privileges of role quorate takes too long"),
            }
            this.open_connections().await;
        });
    }
}
