//! Keeps PostgreSQL's log file from filling the disk, and repeats it in Quorate's own log.

mod echo;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use quorate_agent::Node;
use quorate_agent::shared::background::Task;

use self::echo::Echo;

/// Size in megabytes at which the log file is rotated, unless `postgres.log_max_mb` is set.
const LOG_MAX_MB: u32 = 256;
/// Pause between two checks of the size.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Pause after a failure, most likely a full disk.
const RETRY: Duration = Duration::from_secs(300);

/// Repeats the file's new lines while the result lives, if the environment asks for that.
pub(crate) fn echo(node: &Node) -> Result<Option<Echo>> {
    node.parts.database.as_ref().map_or(Ok(None), |it| Echo::start(&it.options.log_file))
}

/// Runs until the process ends, unless the limit is zero.
pub(crate) async fn rotate(node: Arc<Node>, max_mb: Option<u32>) {
    let bytes = u64::from(max_mb.unwrap_or(LOG_MAX_MB)) << 20;
    let Some(database) = node.parts.database.as_ref().filter(|_| bytes > 0) else { return };
    loop {
        quorate_tasks::tick(LOOK_EVERY).await;
        let options = Arc::clone(&database.options);
        let rotate = move || quorate_postgres::rotate_log(&options, bytes);
        let Ok(rotated) = tokio::task::spawn_blocking(rotate).await else { continue };
        let rotated = rotated.map_err(|error| format!("{:#}", anyhow::Error::from(error)));
        node.background.note(Task::LogRotation, &rotated);
        if let Err(error) = rotated {
            tracing::warn!("{error}. Quorate tries again later");
            tokio::time::sleep(RETRY).await;
        }
    }
}
