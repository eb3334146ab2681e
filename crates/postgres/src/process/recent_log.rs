//! The end of PostgreSQL's log, as it has come through the pipe.
//!
//! No decision may read the log's file instead. That gets its lines later, and loses them on a slow or
//! full disk, where a server is most likely to end.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::base::limits::MISSED_TAIL_BYTES;

/// A place in a server's log. The default is its beginning.
#[derive(Debug, Clone, Copy, Default)]
pub struct LogMark(u64);

/// The last [`MISSED_TAIL_BYTES`] of the log.
#[derive(Debug, Default)]
pub(crate) struct RecentLog(Mutex<Kept>);

#[derive(Debug, Default)]
struct Kept {
    bytes: VecDeque<u8>,
    end: LogMark,
}

impl RecentLog {
    pub(crate) fn append(&self, bytes: &[u8]) {
        let new = &bytes[bytes.len().saturating_sub(MISSED_TAIL_BYTES)..];
        let mut kept = self.lock();
        let excess = (kept.bytes.len() + new.len()).saturating_sub(MISSED_TAIL_BYTES);
        kept.bytes.drain(..excess);
        kept.bytes.extend(new);
        kept.end.0 += bytes.len() as u64;
    }

    pub(crate) fn end(&self) -> LogMark {
        self.lock().end
    }

    /// At most the last `most` bytes of what follows a mark.
    pub(crate) fn since(&self, mark: LogMark, most: usize) -> String {
        let mut kept = self.lock();
        let wanted = kept.end.0.saturating_sub(mark.0).min(most as u64) as usize;
        let bytes = kept.bytes.make_contiguous();
        String::from_utf8_lossy(&bytes[bytes.len().saturating_sub(wanted)..]).into_owned()
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_bounded_end_of_the_log_is_kept() {
        let log = RecentLog::default();
        log.append(&vec![b'x'; 2 * MISSED_TAIL_BYTES]);
        let mark = log.end();
        log.append(b"one ");
        log.append(b"two");
        assert_eq!([100, 3].map(|most| log.since(mark, most)), ["one two", "two"]);
        assert_eq!(log.since(LogMark::default(), usize::MAX).len(), MISSED_TAIL_BYTES);
    }
}
