//! Decides whether the overlapped flush pays, by trying commits with and without it.
//!
//! The overlap spends processor time and the standbys' disks to save a wait. No look at the host shows
//! whether that is a gain, so the writer measures the wait from a write of WAL to its release.
//!
//! ```text
//!   flushes   ──── the last verdict ────┤ + - - + + - - + ├──── the new verdict ────
//!                                         a trial's slices, with and without the overlap
//! ```
//!
//! A verdict holds for a number of flushes, but only for the load that its trial had. When the size or
//! the rate of the flushes changes, the next trial begins early.

mod load;

use std::collections::VecDeque;
use std::time::Duration;

use load::{Flush, LoadWatch, Sample};
use quorate_core::{Lsn, Moment};

use crate::limits::{
    OVERLAP_WAIT_PERCENT, POSTPONED_FLUSHES_MAX, SLICE_FLUSHES, SLICE_SETTLES, TRIAL_FLUSHES,
    TRIAL_WAITS_MIN, VERDICT_FLUSHES,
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

/// Counts flushes and not time, so that trials cost any steady load the same share.
#[derive(Debug)]
pub(crate) struct Trials {
    pays: bool,
    /// Since the last verdict.
    flushes: u32,
    /// The number of those at which the next trial begins.
    due: u32,
    /// The flushes by which that trial is early. Its verdict holds so much longer, so that a rare false
    /// alarm adds no trial.
    early_by: u32,
    last_flush: Option<Moment>,
    /// `None` before the first verdict.
    watch: Option<LoadWatch>,
    /// The load in each half of the trial.
    tried: [Sample; 2],
    unreleased: VecDeque<Write>,
    with: Vec<Duration>,
    without: Vec<Duration>,
}

impl Trials {
    /// Overlaps at first, for as long as a trial takes.
    pub(crate) fn new() -> Self {
        Self::holding(true, TRIAL_FLUSHES)
    }

    fn holding(pays: bool, due: u32) -> Self {
        let (last_flush, watch, tried, unreleased, with, without) = Default::default();
        Self {
            pays,
            flushes: 0,
            due,
            early_by: 0,
            last_flush,
            watch,
            tried,
            unreleased,
            with,
            without,
        }
    }

    /// The flushes of the trial that is under way.
    fn progress(&self) -> Option<u32> {
        self.flushes.checked_sub(self.due)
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
    pub(crate) fn flushed(&mut self, bytes: usize, now: Moment) -> Option<Verdict> {
        let interval = now.since(self.last_flush.replace(now).unwrap_or(now));
        self.note_load(Flush { bytes, interval });
        self.flushes += 1;
        if self.progress()? < TRIAL_FLUSHES {
            return None;
        }
        let medians = median(&mut self.with).zip(median(&mut self.without));
        let verdict = medians.map(|(with, without)| Verdict { with, without });
        let due = VERDICT_FLUSHES + self.early_by.min(POSTPONED_FLUSHES_MAX);
        *self = Self {
            last_flush: self.last_flush,
            watch: Some(LoadWatch::new(self.tried)),
            ..Self::holding(verdict.is_some_and(Verdict::pays), due)
        };
        verdict
    }

    /// Begins the next trial after this flush if the load has changed.
    fn note_load(&mut self, flush: Flush) {
        if let Some(flushes) = self.progress() {
            self.tried[usize::from(flushes >= TRIAL_FLUSHES / 2)].add(flush);
        } else if self.watch.as_mut().is_some_and(|watch| watch.has_changed(flush)) {
            let next = self.flushes + 1;
            self.early_by = self.due - next;
            self.due = next;
        }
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
            trials.flushed(100, Moment(0));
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
            assert_eq!(trials.flushed(100, Moment(0)), None);
        }
        assert!(!trials.overlaps() && !trials.is_timing());
    }

    /// Flushes of a size at an interval, and the waits with and without the overlap. Times are
    /// microseconds.
    #[derive(Clone, Copy)]
    struct Load {
        bytes: usize,
        interval: u64,
        waits: [u64; 2],
    }

    const BULK: Load = Load { bytes: 128 * 1024, interval: 4000, waits: [9000, 8000] };
    const ONE_CLIENT: Load = Load { bytes: 200, interval: 4000, waits: [1200, 2000] };
    /// Their commits are as small, but the processors are busy.
    const MANY_CLIENTS: Load = Load { bytes: 400, interval: 900, waits: [2500, 2400] };

    /// A writer, and its clock.
    struct Run {
        trials: Trials,
        now: Moment,
        count: u32,
    }

    impl Run {
        fn after(load: Load, flushes: u32) -> Self {
            let mut run = Self { trials: Trials::new(), now: Moment(0), count: 0 };
            for _ in 0..flushes {
                run.flush(load);
            }
            run
        }

        /// Returns whether the flush belongs to a trial.
        fn flush(&mut self, load: Load) -> bool {
            let (end, is_trial) = (Lsn(self.count.into()), self.trials.progress().is_some());
            let wait = Duration::from_micros(load.waits[usize::from(!self.trials.overlaps())]);
            self.count += 1;
            self.now = self.now + Duration::from_micros(load.interval);
            self.trials.written(end, self.now);
            self.trials.flushed(load.bytes, self.now);
            self.trials.released(end, self.now + wait);
            is_trial
        }

        /// The time until a verdict suits this load.
        fn adapts_to(&mut self, load: Load) -> Duration {
            let began = self.now;
            while self.trials.pays != (load.waits[0] < load.waits[1]) {
                self.flush(load);
            }
            self.now.since(began)
        }
    }

    #[test]
    fn a_new_load_gets_its_verdict_within_seconds_whenever_it_begins() {
        for (old, new) in [
            (BULK, ONE_CLIENT),
            (ONE_CLIENT, BULK),
            (MANY_CLIENTS, ONE_CLIENT),
            (ONE_CLIENT, MANY_CLIENTS),
        ] {
            for flushes in (2 * TRIAL_FLUSHES..2 * CYCLE).step_by(23) {
                let took = Run::after(old, flushes).adapts_to(new);
                assert!(took < Duration::from_secs(5), "{took:?} after {flushes} flushes");
            }
        }
    }

    #[test]
    fn each_of_many_changes_gets_its_verdict() {
        let mut run = Run::after(BULK, 2 * TRIAL_FLUSHES);
        for load in [ONE_CLIENT, BULK].repeat(20) {
            assert!(run.adapts_to(load) < Duration::from_secs(5));
        }
    }

    #[test]
    fn a_steady_load_gets_no_more_trials_for_its_noise_pauses_and_checkpoints() {
        const CYCLES: u32 = 50;
        let mut seed = 1_u64;
        let mut random = move || {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            f64::from((seed >> 32) as u32).max(1.0) / f64::from(u32::MAX)
        };
        for mean_interval in [300.0, 4000.0, 50_000.0, 1_000_000.0] {
            let mut run = Run::after(ONE_CLIENT, 0);
            let mut on_trial = 0;
            for number in 0..CYCLES * CYCLE {
                // Commits arrive by chance. After a checkpoint, most of them have a page image.
                let has_image = random() < if number % 30_000 < 2000 { 0.9 } else { 0.2 };
                let pause = if number % 1000 == 0 { 3_000_000 } else { 0 };
                let interval = (-random().ln() * mean_interval) as u64 + pause;
                let bytes = if has_image { 8400 } else { 200 };
                on_trial += u32::from(run.flush(Load { bytes, interval, ..ONE_CLIENT }));
            }
            let trials = on_trial.div_ceil(TRIAL_FLUSHES);
            assert!(trials <= CYCLES + 1, "{trials} trials at {mean_interval}");
        }
    }
}
