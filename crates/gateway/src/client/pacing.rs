//! Delays a session's next write while the standbys cannot replay the WAL fast enough.
//!
//! A session is charged for the WAL of its last transaction, which the writer's node counts. The delay
//! lies between two transactions, so it holds no locks of either, and no pooled connection.
//! [`quorate_core::replay`] decides its length.

use std::rc::Rc;
use std::time::Duration;

use quorate_core::replay::SMALL_TRANSACTION_BYTES;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::nodes::wal_usage::WalQuestion;
use crate::pool::server::Server;
use crate::worker::thread::{Micros, Worker};

/// Changed rows from which a transaction seems large.
const LARGE_ROWS: u64 = 100;
/// Duration from which any transaction is worth a question to the writer's node.
const MEASURED_FROM: Duration = Duration::from_millis(20);
/// How long the next write waits for the answer.
const ANSWER_WAIT: Duration = Duration::from_secs(1);
/// The most time that a byte of WAL is charged: what the slowest standby needs, at 250 kB a second.
/// A longer transaction has mostly read, or waited for its client.
const MICROS_PER_BYTE: u64 = 4;

/// A transaction that may have written.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Write {
    pub(crate) began: Micros,
    pub(crate) ended: Micros,
    pub(crate) xid: Option<u64>,
    pub(crate) changed_rows: u64,
    pub(crate) request_bytes: u64,
    /// Its commit has waited for no flush, so its WAL may not be counted yet.
    pub(crate) is_asynchronous: bool,
}

/// A session's last write under a pace, and the end of its last delay.
#[derive(Debug, Default)]
pub(crate) struct Pacing {
    last: Option<Box<Last>>,
    resumed: Micros,
}

#[derive(Debug)]
struct Last {
    write: Write,
    wal_bytes: Option<u64>,
    asking: Option<JoinHandle<Option<u64>>>,
}

impl Write {
    fn took(self) -> Duration {
        Duration::from_micros(self.ended.saturating_sub(self.began))
    }

    fn seems_large(self) -> bool {
        self.changed_rows >= LARGE_ROWS || self.request_bytes >= SMALL_TRANSACTION_BYTES
    }

    /// The time that it is charged, and whether it is large.
    fn charge(self, wal_bytes: Option<u64>) -> (Duration, bool) {
        match wal_bytes {
            Some(bytes) => {
                let most = Duration::from_micros(bytes.saturating_mul(MICROS_PER_BYTE));
                (self.took().min(most), bytes >= SMALL_TRANSACTION_BYTES)
            }
            None if self.xid.is_none() && self.changed_rows == 0 => (Duration::ZERO, false),
            None if self.seems_large() => (self.took(), true),
            None => (self.took().min(MEASURED_FROM), false),
        }
    }
}

impl Pacing {
    #[cold]
    pub(crate) fn record(&mut self, worker: &Rc<Worker>, server: &Server, write: Write) {
        // A delay is no part of the transaction that waited, or each would prolong the next. Nor is
        // the time in which the connection served other clients.
        let began = write.began.max(self.resumed).max(server.used * 1000);
        let write = Write { began, ..write };
        let mut last = Last { write, wal_bytes: None, asking: None };
        let asks = match write.seems_large() {
            true => !write.is_asynchronous,
            false => write.took() >= MEASURED_FROM,
        };
        let xid = write.xid.map(|xid| xid as u32);
        let question = WalQuestion { xid, pid: server.key.pid, age: write.took() };
        if asks && server.here {
            last.wal_bytes = question.answer(&*worker.world);
        } else if asks {
            let (worker, node) = (Rc::clone(worker), server.node);
            last.asking = Some(tokio::task::spawn_local(async move {
                // A queue of questions would delay sessions that have written nothing.
                let _turn = timeout(MEASURED_FROM, worker.wal_questions.acquire()).await.ok()?;
                worker.other_gateways.wal_usage(&*worker.world, node, question).await
            }));
        }
        self.last = Some(Box::new(last));
    }

    pub(crate) fn is_due(&self) -> bool {
        self.last.is_some()
    }

    /// Waits for the rest of the delay, which changes with the pace.
    pub(crate) async fn wait(&mut self, worker: &Worker) {
        while let Some(last) = &mut self.last {
            if let Some(asking) = last.asking.take().filter(|_| worker.pace().is_on())
                && let Ok(Ok(bytes)) = timeout(ANSWER_WAIT, asking).await
            {
                last.wal_bytes = bytes;
            }
            self.resumed = worker.micros();
            let rested = Duration::from_micros(self.resumed.saturating_sub(last.write.ended));
            let (time, is_large) = last.write.charge(last.wal_bytes);
            match worker.pace().delay(time, is_large).saturating_sub(rested) {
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
    fn the_wal_decides_and_without_it_the_rows() {
        let charge = |changed_rows, wal_bytes| {
            let write = Write { ended: 2_000_000, changed_rows, ..Write::default() };
            let (time, is_large) = write.charge(wal_bytes);
            (time.as_millis(), is_large)
        };
        assert_eq!(charge(0, Some(9 << 20)), (2000, true));
        assert_eq!(charge(1, Some(200_000)), (800, true));
        assert_eq!(charge(500, Some(250)), (1, false));
        assert_eq!(charge(500, None), (2000, true));
        assert_eq!(charge(1, None), (20, false));
        assert_eq!(charge(0, None), (0, false));
    }
}
