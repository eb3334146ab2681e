//! Long steps: how far they are, and whether they still move. No step that moves is given up.

use std::time::Duration;

use crate::Moment;
use crate::human_readable::{bytes, seconds};

/// Least time from which the rest of a step is estimated.
const ESTIMATE_AFTER: Duration = Duration::from_secs(1);

/// Measures how long a sign of progress has stayed the same.
#[derive(Debug, Clone)]
pub struct Stall<T>(Option<(T, Moment)>);

impl<T> Default for Stall<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: PartialEq> Stall<T> {
    /// The time since `sign` last changed.
    pub fn observe(&mut self, sign: T, now: Moment) -> Duration {
        self.0.take_if(|(last, _)| *last != sign);
        now.since(self.0.get_or_insert((sign, now)).1)
    }
}

/// Describes a step that works through bytes.
#[derive(Debug, Clone, Default)]
pub struct Estimate {
    first: Option<(u64, Moment)>,
    done: Option<u64>,
}

impl Estimate {
    /// Bytes done, bytes left and the time left. `None` if nothing more is done than at the last
    /// call, so that a new text always means progress.
    pub fn text(&mut self, verb: &str, (done, total): (u64, u64), now: Moment) -> Option<String> {
        if self.done.replace(done) == Some(done) {
            return None;
        }
        let (done_at_first, began) = *self.first.get_or_insert((done, now));
        let (left, took) = (total.saturating_sub(done), now.since(began));
        // Whole megabytes, because a rounded figure would hide the progress within terabytes.
        let text = format!("{} MB {verb}, {} left", done >> 20, bytes(left));
        if done <= done_at_first || took < ESTIMATE_AFTER {
            return Some(text);
        }
        let rest = took.as_secs_f64() * left as f64 / (done - done_at_first) as f64;
        Some(format!("{text}, about {}", seconds(Duration::from_secs(rest as u64 + 1))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn a_stall_ends_with_each_change() {
        let mut stall = Stall::default();
        let looks = [(1, 5), (1, 9), (2, 500), (2, 501)];
        assert_eq!(looks.map(|(sign, now)| stall.observe(sign, at(now)).as_secs()), [0, 4, 0, 1]);
    }

    #[test]
    fn the_rest_is_estimated_from_the_rate_so_far() {
        let mut estimate = Estimate::default();
        let mut text = |done: u64, now| estimate.text("copied", (done << 20, 5 << 30), at(now));
        assert_eq!(text(0, 7).unwrap(), "0 MB copied, 5.0 GB left");
        assert_eq!(text(1024, 67).unwrap(), "1024 MB copied, 4.0 GB left, about 4 min");
        assert_eq!(text(1024, 99), None);
    }
}
