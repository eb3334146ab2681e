//! Decides whether the overlapped flush pays, by trying commits with and without it.
//!
//! The overlap spends processor time and the standbys' disks to save a wait. No look at the host shows
//! whether that is a gain, so the writer measures the wait from a write of WAL to its release.
//!
//! ```text
//!   flushes   ──── the last verdict ────┤ + - - + + - - + ├──── the new verdict ────
//!                                         a trial's slices, with and without the overlap
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use quorate_core::{Lsn, Moment};

use crate::limits::{
    OVERLAP_WAIT_PERCENT, SLICE_FLUSHES, SLICE_SETTLES, TRIAL_FLUSHES, TRIAL_WAITS_MIN,
    VERDICT_FLUSHES,
};

/// The median waits of a trial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) with: Duration,
    pub(crate) without: Duration,
}

impl Verdict {
    pub(crate) fn pays(self) -> bool {
        self.with * 100 <= self.without * OVERLAP_WAIT_PERCENT
    }
}

#[derive(Debug)]
struct Write {
    end: Lsn,
    at: Moment,
    is_overlapped: bool,
}

/// Counts flushes and not time, so that trials cost any load the same share.
#[derive(Debug)]
pub(crate) struct Trials {
    pays: bool,
    /// Since the last verdict.
    flushes: u32,
    unreleased: VecDeque<Write>,
    with: Vec<Duration>,
    without: Vec<Duration>,
}

impl Trials {
    /// Overlaps at first, for as long as a trial takes.
    pub(crate) fn new() -> Self {
        Self { flushes: VERDICT_FLUSHES - TRIAL_FLUSHES, ..Self::after_verdict(true) }
    }

    fn after_verdict(pays: bool) -> Self {
        let (unreleased, with, without) = Default::default();
        Self { pays, flushes: 0, unreleased, with, without }
    }

    /// The flushes of the trial that is under way.
    fn progress(&self) -> Option<u32> {
        self.flushes.checked_sub(VERDICT_FLUSHES)
    }

    /// Whether early WAL must be read, to be sent or only to be timed.
    pub(crate) fn reads(&self) -> bool {
        self.pays || self.progress().is_some()
    }

    /// Whether early WAL is sent. In this order, a load that grows favours neither side.
    pub(crate) fn overlaps(&self) -> bool {
        self.progress().map_or(self.pays, |flushes| matches!(flushes / SLICE_FLUSHES % 4, 0 | 3))
    }

    /// PostgreSQL has written its WAL up to `end`.
    pub(crate) fn written(&mut self, end: Lsn, at: Moment) {
        let Some(flushes) = self.progress() else { return };
        // At most one for each flush, which bounds the lists.
        let timed = self.unreleased.len() + self.with.len() + self.without.len();
        if flushes % SLICE_FLUSHES >= SLICE_SETTLES && timed <= flushes as usize {
            self.unreleased.push_back(Write { end, at, is_overlapped: self.overlaps() });
        }
    }

    /// Whether [`Self::released`] has anything to do.
    pub(crate) fn is_timing(&self) -> bool {
        !self.unreleased.is_empty()
    }

    /// Commits up to `end` may return.
    pub(crate) fn released(&mut self, end: Lsn, now: Moment) {
        let count = self.unreleased.iter().take_while(|write| write.end <= end).count();
        for write in self.unreleased.drain(..count) {
            let waits = if write.is_overlapped { &mut self.with } else { &mut self.without };
            waits.push(now.since(write.at));
        }
    }

    /// Counts one of the writer's flushes. A trial with too few waits ends without a verdict.
    pub(crate) fn flushed(&mut self) -> Option<Verdict> {
        self.flushes += 1;
        if self.progress()? < TRIAL_FLUSHES {
            return None;
        }
        let medians = median(&mut self.with).zip(median(&mut self.without));
        let verdict = medians.map(|(with, without)| Verdict { with, without });
        *self = Self::after_verdict(verdict.is_some_and(Verdict::pays));
        verdict
    }
}

fn median(waits: &mut [Duration]) -> Option<Duration> {
    (waits.len() >= TRIAL_WAITS_MIN).then(|| *waits.select_nth_unstable(waits.len() / 2).1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CYCLE: u32 = VERDICT_FLUSHES + TRIAL_FLUSHES;

    /// Commits one by one. `wait` has the microseconds of a commit by its number and by whether it is
    /// overlapped. Returns how many were.
    fn commit(trials: &mut Trials, count: u32, wait: impl Fn(u32, bool) -> u32) -> u32 {
        let mut overlapped = 0;
        for number in 0..count {
            let wait = Duration::from_micros(wait(number, trials.overlaps()).into());
            overlapped += u32::from(trials.overlaps());
            trials.written(Lsn(number.into()), Moment(0));
            trials.flushed();
            trials.released(Lsn(number.into()), Moment(0) + wait);
        }
        overlapped
    }

    fn waits(with: u32, without: u32) -> impl Fn(u32, bool) -> u32 {
        move |_, is_overlapped| if is_overlapped { with } else { without }
    }

    #[test]
    fn the_overlap_follows_the_waits_and_its_trials_cost_three_in_a_hundred_commits() {
        let mut trials = Trials::new();
        assert_eq!(commit(&mut trials, TRIAL_FLUSHES, waits(950, 1000)), TRIAL_FLUSHES);
        commit(&mut trials, TRIAL_FLUSHES, waits(950, 1000));
        assert!(!trials.reads());
        assert!(commit(&mut trials, CYCLE, waits(600, 1000)) * 100 <= CYCLE * 3);
        assert!(commit(&mut trials, CYCLE, waits(1200, 1000)) * 100 >= CYCLE * 97);
        assert!(!trials.overlaps());
    }

    #[test]
    fn neither_a_growing_load_nor_a_stall_decides() {
        let pays = |wait: &dyn Fn(u32, bool) -> u32| {
            let mut trials = Trials::new();
            commit(&mut trials, 2 * TRIAL_FLUSHES, wait);
            trials.overlaps()
        };
        let stall = |number| if number == TRIAL_FLUSHES + 9 { 5_000_000 } else { 0 };
        assert!(!pays(&|number, _| 10 * number));
        assert!(pays(&|number, is_on| stall(number) + waits(600, 1000)(number, is_on)));
    }

    #[test]
    fn commits_that_never_return_need_bounded_memory_and_prove_no_gain() {
        let mut trials = Trials::new();
        for _ in 0..2 * TRIAL_FLUSHES {
            (0..10).for_each(|end| trials.written(Lsn(end), Moment(0)));
            assert!(trials.unreleased.len() <= TRIAL_FLUSHES as usize);
            assert_eq!(trials.flushed(), None);
        }
        assert!(!trials.overlaps() && !trials.is_timing());
    }
}
