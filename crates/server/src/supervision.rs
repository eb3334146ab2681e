//! Ends the node when one of its background tasks dies.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Error, anyhow};
use quorate_agent::Node;
use tokio::sync::watch;

/// Longest orderly stop after a task's death. The stop may wait for the very task that died.
const STOP_WAIT: Duration = Duration::from_secs(10);

/// Reports the first supervised task that has died.
pub(crate) struct Deaths(watch::Receiver<Option<&'static str>>);

impl Deaths {
    /// From now on, the death of a task fences the node at once: it answers no client, confirms no
    /// commit and asks for no lease.
    pub(crate) fn fence(node: &Arc<Node>) -> Self {
        let (report, reported) = watch::channel(None);
        let node = Arc::clone(node);
        quorate_tasks::on_death(move |task| {
            if !report.send_if_modified(|first| *first.get_or_insert(task) == task) {
                return;
            }
            // The dying thread may still hold a lock that fencing needs.
            let node = Arc::clone(&node);
            let _ = std::thread::Builder::new().spawn(move || fence(&node));
            let ended = std::thread::Builder::new().spawn(move || {
                std::thread::sleep(STOP_WAIT);
                tracing::error!("{}", failure(task));
                crate::log::flush();
                std::process::exit(1)
            });
            if ended.is_err() {
                std::process::abort();
            }
        });
        Self(reported)
    }

    /// Waits for a death, and returns the error with which the process ends.
    pub(crate) async fn first(&mut self) -> Error {
        let task = self.0.wait_for(Option::is_some).await.ok().and_then(|task| *task);
        failure(task.unwrap_or_default())
    }
}

/// Stops this node from answering clients, confirming commits and renewing its lease.
pub(crate) fn fence(node: &Node) {
    node.parts.gate.close();
    node.parts.reads.close();
    node.parts.aggregator.fence();
    node.parts.health.ask(None);
}

fn failure(task: &str) -> Error {
    anyhow!(
        "the background task {task} has died, so this node stops. The other nodes go on. Start \
         Quorate again, and report the panic in this log file as a bug"
    )
}
