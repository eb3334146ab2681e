//! Collects an answer from each thread of a gateway: all of them, or none.

use quorate_wire::backend::Report;
use tokio::sync::mpsc;

use crate::limits::THREAD_WAIT;

/// A thread did not answer in time. The answers of the others alone would look like fewer clients,
/// and like counters that were reset.
#[derive(Debug, thiserror::Error)]
#[error("a thread of the gateway did not answer within {} s", THREAD_WAIT.as_secs())]
pub struct SilentThread;

impl From<SilentThread> for Report {
    fn from(error: SilentThread) -> Self {
        Report::error("53000", error.to_string()).hint(
            "Check the host's load, and repeat the command. Each thread still carries it out \
             when it can, so a PAUSE holds clients until RESUME.",
        )
    }
}

/// Waits until each thread has answered or ended.
pub(crate) async fn collect<T>(
    mut inbox: mpsc::UnboundedReceiver<T>,
) -> Result<Vec<T>, SilentThread> {
    let all = async {
        let mut answers = Vec::new();
        while let Some(answer) = inbox.recv().await {
            answers.push(answer);
        }
        answers
    };
    tokio::time::timeout(THREAD_WAIT, all).await.map_err(|_| SilentThread)
}
