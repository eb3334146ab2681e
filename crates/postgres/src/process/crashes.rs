//! Finds out which process has crashed the server. Only the postmaster's log names it:
//!
//! ```text
//! … 00000 [70] postmaster LOG:  server process (PID 93) was terminated by signal 9: Killed
//! ```

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// A crash names one process, but background workers that fail get the same line.
const KEPT_MAX: usize = 64;
/// Gateways ask within seconds. Later, another process may have the same ID.
const KEPT_FOR: Duration = Duration::from_secs(15);
/// Pause between two looks at a process that is ending.
const EXIT_POLL: Duration = Duration::from_millis(5);
/// A request that a server answers in any state, and does not log.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// The processes whose failure the postmaster has logged.
#[derive(Debug, Default)]
pub(crate) struct Crashes(Mutex<VecDeque<(i32, Instant)>>);

impl Crashes {
    /// Searches the next lines of the log.
    pub(crate) fn search(&self, log: &[u8]) {
        for pid in log.split(|byte| *byte == b'\n').filter_map(failed_process) {
            let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            all.push_front((pid, Instant::now()));
            all.truncate(KEPT_MAX);
        }
    }

    pub(crate) fn recent(&self) -> Vec<i32> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter().filter(|(_, at)| at.elapsed() < KEPT_FOR).map(|(pid, _)| *pid).collect()
    }
}

/// A client cannot forge such a line: PostgreSQL indents the further lines of a message.
fn failed_process(line: &[u8]) -> Option<i32> {
    line.first().filter(|byte| byte.is_ascii_digit())?;
    let rest = line.splitn(2, |byte| *byte == b']').nth(1)?.strip_prefix(b" postmaster ")?;
    let message = String::from_utf8_lossy(rest);
    // At that level, the postmaster logs ordinary exits too.
    let (_, behind) = message.split_once("PID").filter(|_| !message.starts_with("DEBUG"))?;
    behind.split(|c: char| !c.is_ascii_digit()).find(|part| !part.is_empty())?.parse().ok()
}

/// Waits until the postmaster has logged the end of a process, if that is ending. Returns whether the
/// postmaster still answers. The caller limits the time.
pub async fn await_exit_report(socket: &Path, pid: i32) -> bool {
    // A process loses its memory before its sockets, and keeps this file until it is reaped.
    while std::fs::read(format!("/proc/{pid}/statm")).is_ok_and(|it| it.starts_with(b"0 ")) {
        tokio::time::sleep(EXIT_POLL).await;
    }
    // The postmaster accepts no connection between reaping a process and logging that.
    let answer = async {
        let mut stream = UnixStream::connect(socket).await?;
        stream.write_all(&SSL_REQUEST).await?;
        stream.read_u8().await
    };
    answer.await.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_postmaster_names_a_failed_process() {
        let crashes = Crashes::default();
        crashes.search(
            b"2027 00000 [7] postmaster LOG:  server process (PID 1) was terminated by signal 9\n\
              2027 00000 [7] postmaster LOG:  Serverprozess (PID 2) wurde von Signal 9 beendet\n\
              2027 00000 [7] postmaster DEBUG:  server process (PID 3) exited with exit code 0\n\
              2027 00000 [8] client backend a@b ] postmaster LOG:  (PID 4)\n\
              \t2027 00000 [7] postmaster LOG:  server process (PID 5) was terminated\n",
        );
        assert_eq!(crashes.recent(), [2, 1]);
    }
}
