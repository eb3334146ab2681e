//! Ends a server whose data directory is gone.
//!
//! PostgreSQL notices that only once a minute. Until then it answers from open files, so it looks
//! healthy, while logins and most statements fail. Once it has ended, a writer is replaced.

use std::sync::Arc;

use quorate_postgres::Status;
use tokio::task::spawn_blocking;

use crate::database::Database;
use crate::shared::limits::DATA_LOOK;

/// Runs until the process ends.
pub(crate) async fn run(database: Arc<Database>) {
    let running = || match *database.server.status().borrow() {
        Status::Running { pid } => Some(pid),
        Status::NotRunning { .. } => None,
    };
    let control = database.options.data_dir.join("global/pg_control");
    loop {
        quorate_tasks::tick(DATA_LOOK).await;
        let Some(pid) = running() else { continue };
        let path = control.clone();
        let is_missing = matches!(spawn_blocking(move || path.try_exists()).await, Ok(Ok(false)));
        // Quorate replaces the directory only between two runs of the server.
        if is_missing && running() == Some(pid) && database.server.crash() {
            tracing::error!("stopped PostgreSQL, because {} is gone", control.display());
        }
    }
}
