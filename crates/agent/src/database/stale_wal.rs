//! Clears stale WAL once after each start, between the sender's consent and its first byte (R30).
//!
//! It must not happen earlier: a diverged node's patch tells damaged WAL from its end by the records
//! that follow.

use std::sync::Arc;

use quorate_postgres::{Error, StaleWal, StreamRequest};

use super::WalFiles;

impl WalFiles {
    /// Clears what follows the end of the WAL, unless that was done since the server's start.
    pub(crate) async fn clear_stale(&self, request: StreamRequest) -> Result<(), Error> {
        #[cfg(feature = "sabotage")]
        if crate::shared::sabotage::is("stale") {
            return Ok(());
        }
        let mut is_cleared = Arc::clone(&self.is_cleared).lock_owned().await;
        if *is_cleared {
            return Ok(());
        }
        let bytes = self.wal_segment_bytes().await?;
        // The thread keeps the lock, because it goes on if the stream is closed.
        let cleared = self.with_files(move |options| {
            let stale = quorate_postgres::clear_stale_wal(options, request, bytes)?;
            *is_cleared = true;
            if let Some(StaleWal { end, saved }) = stale {
                tracing::info!(
                    %end,
                    saved = %saved.display(),
                    "cleared stale WAL after the end of the valid WAL (rule R30)"
                );
            }
            Ok(())
        });
        cleared.await
    }

    /// Waits for the clearing of a closed stream. Call this before anything else writes WAL files.
    pub(crate) async fn await_clearing(&self) {
        drop(self.is_cleared.lock().await);
    }

    /// The server is about to start, perhaps with other files.
    pub(super) async fn forget_clearing(&self) {
        *self.is_cleared.lock().await = false;
    }
}
