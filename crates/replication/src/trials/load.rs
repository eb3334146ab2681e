//! Notices when the writer's load is no longer the one that a trial has judged.

use std::time::Duration;

use crate::limits::{LOAD_CHANGE, LOAD_SAMPLE, LOAD_SAMPLE_FLUSHES, LOAD_SAMPLES_CHANGED};

/// One flush of the writer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Flush {
    pub(super) bytes: usize,
    /// The time since the flush before.
    pub(super) interval: Duration,
}

/// The size and rate of some flushes. Both are geometric means, which a few page images or one pause
/// hardly move.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sample {
    flushes: u32,
    time: Duration,
    /// The sums of the logarithms of the sizes, and of the intervals.
    sums: [f64; 2],
}

impl Sample {
    pub(super) fn add(&mut self, Flush { bytes, interval }: Flush) {
        self.flushes += 1;
        self.time += interval;
        self.sums[0] += (bytes as f64).ln_1p();
        self.sums[1] += (interval.as_micros() as f64).ln_1p();
    }

    fn is_like(&self, other: &Self) -> bool {
        let means = |it: &Self| it.sums.map(|sum| sum / f64::from(it.flushes));
        means(self).iter().zip(means(other)).all(|(a, b)| (a - b).abs() < LOAD_CHANGE.ln())
    }
}

/// Compares the present load with that of a trial.
#[derive(Debug)]
pub(super) struct LoadWatch {
    /// Each half of the trial, because the load may have changed in its middle.
    tried: [Sample; 2],
    present: Sample,
    /// Samples in a row that have differed.
    differing: u32,
}

impl LoadWatch {
    pub(super) fn new(tried: [Sample; 2]) -> Self {
        Self { tried, present: Sample::default(), differing: 0 }
    }

    /// Counts a flush, and returns whether the load has changed.
    pub(super) fn has_changed(&mut self, flush: Flush) -> bool {
        self.present.add(flush);
        if self.present.flushes >= LOAD_SAMPLE_FLUSHES && self.present.time >= LOAD_SAMPLE {
            let sample = std::mem::take(&mut self.present);
            let is_same = self.tried.iter().all(|half| half.is_like(&sample));
            self.differing = if is_same { 0 } else { self.differing + 1 };
        }
        self.differing >= LOAD_SAMPLES_CHANGED
    }
}
