//! Checks whether this host's wall clock is synchronized. Only an unsafe system call returns this
//! from the kernel, so `timedatectl` does it. Without systemd, as in most containers, the answer is
//! unknown.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use quorate_agent::features::vitals::Host;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

/// Pause between two checks. Each one starts a service and writes to the journal.
const ASK_EVERY: Duration = Duration::from_secs(3600);
/// Pause while the clock is not synchronized: a host needs some minutes after its start.
const ASK_AGAIN: Duration = Duration::from_secs(300);
/// Longest time for an answer, with the start of the service.
const ANSWER_WAIT: Duration = Duration::from_secs(10);

/// Checks the clock until the process ends.
pub(crate) async fn watch(vitals: Arc<Host>) {
    loop {
        let synchronized = ask().await;
        vitals.set_synchronized(synchronized);
        sleep(if synchronized == Some(false) { ASK_AGAIN } else { ASK_EVERY }).await;
    }
}

async fn ask() -> Option<bool> {
    let answer = Command::new("timedatectl")
        .args(["show", "--property=NTPSynchronized", "--value"])
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let answer = timeout(ANSWER_WAIT, answer).await.ok()?.ok()?;
    read(&answer.stdout).filter(|_| answer.status.success())
}

fn read(answer: &[u8]) -> Option<bool> {
    match answer.trim_ascii() {
        b"yes" => Some(true),
        b"no" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_answer_means_unknown() {
        assert_eq!([b"yes\n".as_slice(), b"no\n", b""].map(read), [Some(true), Some(false), None]);
    }
}
