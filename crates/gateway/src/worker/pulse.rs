//! Notices a thread of the gateway that stands still.
//!
//! Each thread beats in the tick that it has anyway. A watcher counts its own looks since that beat, and
//! not the time: a host that is busy or paused delays the watcher as it delays the threads.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

/// Looks without a beat after which a thread is silent.
const LOOKS_MAX: u32 = 5;

/// For each thread, the looks since its last beat.
pub(crate) struct Pulses(Vec<AtomicU32>);

impl Pulses {
    pub(super) fn new(threads: u32) -> Self {
        Self((0..threads).map(|_| AtomicU32::new(0)).collect())
    }

    pub(super) fn beat(&self, thread: u32) {
        self.0[thread as usize].store(0, Relaxed);
    }

    pub(crate) fn look(&self) {
        for looks in &self.0 {
            looks.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn is_any_silent(&self) -> bool {
        self.0.iter().any(|looks| looks.load(Relaxed) > LOOKS_MAX)
    }
}
