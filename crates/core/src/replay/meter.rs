//! Measures how fast a standby replays while it has work.

use std::time::Duration;

use crate::Lsn;
use crate::limits::{COHORT_ENTRY_LAG, REPLAY_SOON};

/// Bytes a second that are assumed at first, and the seconds of work for which that guess counts.
const GUESS: (f64, f64) = (REPLAY_SOON as f64, 0.25);
/// The lowest rate, so that a stall gives no endless backlog.
const RATE_MIN: f64 = 256.0 * 1024.0;
/// Seconds of work over which the recent rate is averaged. It differs tenfold between kinds of WAL.
const RECENT_SECONDS: f64 = 3.0;
/// The same for the lasting rate.
const LASTING_SECONDS: f64 = 30.0;
/// Seconds over which the share of busy time is averaged.
const BUSY_SECONDS: f64 = 10.0;
/// By how much the probes of that time may underestimate the share.
const BUSY_SHARE_ERROR: f64 = 0.05;
/// If this much of the last backlog is left, a standby has had work all the time. WAL that has not
/// arrived counts, so that a bad network makes its standby slow or stuck, as a bad disk does.
const WORK_BYTES: u64 = 1 << 20;
/// Time with work and without progress after which replay counts as stuck. By default, a query may
/// delay it by one second.
const STUCK_AFTER: Duration = Duration::from_secs(3);

/// One look at a standby.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sample {
    /// The end of the replayed WAL.
    pub applied: Lsn,
    /// Bytes of the writer's WAL that it has not replayed.
    pub backlog: u64,
    /// Whether its startup process was at work at its last probe.
    pub is_working: bool,
    /// Whether it waited for a query then.
    pub is_in_conflict: bool,
    /// Whether somebody has paused its replay.
    pub is_paused: bool,
    /// Whether commits do not count on it yet.
    pub is_outside_cohort: bool,
}

/// Bytes for each second of work, of which older ones count less.
#[derive(Debug, Clone, Copy)]
struct Rate {
    bytes: f64,
    seconds: f64,
}

impl Rate {
    fn add(&mut self, bytes: f64, seconds: f64, window: f64) {
        let kept = (-seconds / window).exp();
        self.bytes = self.bytes * kept + bytes;
        self.seconds = self.seconds * kept + seconds;
    }

    fn get(self) -> f64 {
        (self.bytes / self.seconds).max(RATE_MIN)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Meter {
    last: Sample,
    recent: Rate,
    lasting: Rate,
    busy_share: f64,
    /// Bytes a second, over the same time as `busy_share`.
    throughput: f64,
    stalled: Duration,
}

impl Meter {
    pub(super) fn new(first: Sample) -> Self {
        let guess = Rate { bytes: GUESS.0 * GUESS.1, seconds: GUESS.1 };
        Self {
            last: first,
            recent: guess,
            lasting: guess,
            busy_share: 0.0,
            throughput: 0.0,
            stalled: Duration::ZERO,
        }
    }

    /// Takes the next sample, `step` after the last one. Returns the bytes replayed in between.
    pub(super) fn observe(&mut self, sample: Sample, step: Duration) -> f64 {
        let before = std::mem::replace(&mut self.last, sample);
        let bytes = sample.applied.bytes_since(before.applied);
        let had_work = before.backlog.saturating_sub(bytes).min(sample.backlog) > WORK_BYTES;
        let stands_still = bytes == 0 && (had_work || sample.is_in_conflict);
        self.stalled = if stands_still { self.stalled + step } else { Duration::ZERO };
        if !self.is_stuck() && !self.waits_for_query() {
            // Probes come at arbitrary moments, so they find a standby at work as often as it is.
            let busy = if had_work || sample.is_working { 1.0 } else { 0.0 };
            let step = step.as_secs_f64();
            self.recent.add(bytes as f64, busy * step, RECENT_SECONDS);
            self.lasting.add(bytes as f64, busy * step, LASTING_SECONDS);
            let kept = (-step / BUSY_SECONDS).exp();
            self.busy_share = self.busy_share * kept + busy * (1.0 - kept);
            self.throughput = self.throughput * kept + bytes as f64 / BUSY_SECONDS;
        }
        bytes as f64
    }

    pub(super) fn backlog(&self) -> u64 {
        self.last.backlog
    }

    /// Whether its backlog may keep it out of the cohort (R15), with a margin for the coordinator's look.
    pub(super) fn is_returning(&self) -> bool {
        self.last.is_outside_cohort && self.last.backlog > COHORT_ENTRY_LAG / 2
    }

    /// Bytes a second.
    pub(super) fn rate(&self) -> f64 {
        self.recent.get()
    }

    /// A cautious rate from the last seconds alone. A standby with little work remembers other WAL in
    /// [`Self::rate`], so that one cannot be compared.
    pub(super) fn proven_rate(&self) -> f64 {
        self.throughput / (self.busy_share + BUSY_SHARE_ERROR)
    }

    pub(super) fn lasting_rate(&self) -> Option<u64> {
        (self.lasting.seconds >= RECENT_SECONDS).then(|| self.lasting.get() as u64)
    }

    /// The part of the last seconds in which the standby had work, from 0 to 1.
    pub(super) fn busy_share(&self) -> f64 {
        self.busy_share
    }

    /// Such time shows nothing about the rate of replay.
    pub(super) fn waits_for_query(&self) -> bool {
        self.last.is_in_conflict && !self.stalled.is_zero()
    }

    pub(super) fn is_stuck(&self) -> bool {
        self.last.is_paused || self.stalled >= STUCK_AFTER
    }
}
