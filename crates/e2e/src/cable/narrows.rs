//! A cable's bandwidth, which all its connections share, and its stalls.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

#[derive(Debug, Default)]
pub(super) struct Narrows(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Bytes a second in each direction. `None`: unlimited.
    rate: Option<u32>,
    /// Until when each direction is taken.
    taken_until: [Option<Instant>; 2],
}

impl Narrows {
    pub(super) fn set_rate(&self, rate: Option<u32>) {
        self.lock().rate = rate;
    }

    /// Lets nothing pass for this time.
    pub(super) fn stall(&self, time: Duration) {
        self.lock().taken_until = [Some(Instant::now() + time); 2];
    }

    /// Waits until so many bytes have passed in a direction.
    pub(super) async fn pass(&self, way: usize, bytes: usize) {
        let now = Instant::now();
        let passed = {
            let mut state = self.lock();
            let takes = state.rate.map(|rate| Duration::from_secs(bytes as u64) / rate);
            let begins = state.taken_until[way].map_or(now, |until| until.max(now));
            *state.taken_until[way].insert(begins + takes.unwrap_or_default())
        };
        if passed > now {
            sleep_until(passed).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
