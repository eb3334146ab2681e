//! How long the log's writes take, to tell a slow disk from a stuck one.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits;

/// The present and the last write. The Raft library makes one at a time, and handles no message
/// meanwhile.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Flushes {
    running_since: Option<Instant>,
    /// The end of the last write, or else the node's start.
    ended: Instant,
    /// The duration of the last write.
    pub(crate) took: Duration,
}

impl Flushes {
    pub(crate) fn new(now: Instant) -> Self {
        Self { running_since: None, ended: now, took: Duration::ZERO }
    }

    pub(crate) fn begin(&mut self, now: Instant) {
        self.running_since = Some(now);
    }

    pub(crate) fn end(&mut self, now: Instant) {
        let began = self.running_since.take().unwrap_or(now);
        self.took = (now - began).min(limits::FLUSH_COUNTED_MAX);
        self.ended = now;
    }

    /// The time without a write.
    pub(crate) fn idle_for(&self, now: Instant) -> Duration {
        if self.running_since.is_some() { Duration::ZERO } else { now - self.ended }
    }

    /// Whether the present write takes much longer than the last one.
    pub(crate) fn is_stuck(&self, now: Instant) -> bool {
        let limit = limits::FLUSH_STUCK_AFTER.max(self.took * limits::FLUSH_STUCK_FACTOR);
        self.running_since.is_some_and(|began| now - began > limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_as_slow_as_the_last_one_is_not_stuck() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut flushes = Flushes::new(start);
        flushes.begin(at(0));
        assert!(!flushes.is_stuck(at(2)));
        assert!(flushes.is_stuck(at(4)));
        flushes.end(at(5));
        assert!(!flushes.is_stuck(at(100)));
        flushes.begin(at(100));
        assert!(!flushes.is_stuck(at(106)));
        assert!(flushes.is_stuck(at(130)));
    }
}
