//! Delays a session's next write while the standbys cannot replay the WAL fast enough.
//!
//! The delay lies between two transactions, so it holds no locks of either, and no pooled connection.
//! [`quorate_core::replay`] decides its length.

use std::time::Duration;

use quorate_core::replay::SMALL_TRANSACTION_BYTES;

use crate::worker::thread::{Micros, Worker};

/// Changed rows from which a transaction is large.
const LARGE_ROWS: u64 = 100;
/// Duration from which one is large that reports no rows, such as a call of a function. Others are
/// not judged by time, because any commit is slow behind the WAL of a large index.
const LARGE_WITHOUT_ROWS: Duration = Duration::from_millis(20);

/// A transaction that may have written. Only the writer knows its WAL, so the gateway guesses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Write {
    pub(crate) began: Micros,
    pub(crate) ended: Micros,
    pub(crate) changed_rows: u64,
    pub(crate) request_bytes: u64,
}

/// A session's last write under a pace, and the end of its last delay.
#[derive(Debug, Default)]
pub(crate) struct Pacing {
    last: Option<Write>,
    resumed: Micros,
}

impl Write {
    fn took(self) -> Duration {
        Duration::from_micros(self.ended.saturating_sub(self.began))
    }

    fn is_large(self) -> bool {
        self.changed_rows >= LARGE_ROWS
            || self.request_bytes >= SMALL_TRANSACTION_BYTES
            || self.changed_rows == 0 && self.took() >= LARGE_WITHOUT_ROWS
    }
}

impl Pacing {
    /// A delay does not count as part of the transaction that waited, or each would prolong the next.
    pub(crate) fn record(&mut self, write: Write) {
        self.last = Some(Write { began: write.began.max(self.resumed), ..write });
    }

    pub(crate) fn is_due(&self) -> bool {
        self.last.is_some()
    }

    /// Waits for the rest of the delay, which changes with the pace.
    pub(crate) async fn wait(&mut self, worker: &Worker) {
        while let Some(write) = self.last {
            self.resumed = worker.micros();
            let rested = Duration::from_micros(self.resumed.saturating_sub(write.ended));
            match worker.pace().delay(write.took(), write.is_large()).saturating_sub(rested) {
                Duration::ZERO => self.last = None,
                left => worker.changed(left).await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_insert_of_one_row_is_small() {
        let is_large = |(changed_rows, request_bytes, ms): (u64, u64, u64)| {
            Write { began: 0, ended: ms * 1000, changed_rows, request_bytes }.is_large()
        };
        assert_eq!([(1, 80, 9000), (0, 80, 5)].map(is_large), [false; 2]);
        let large = [(500, 80, 1), (1, 1 << 20, 1), (0, 80, 50)];
        assert_eq!(large.map(is_large), [true; 3]);
    }
}
