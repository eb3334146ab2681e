//! A deadline that grows, so that a step on a slow line or host succeeds at a later try.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout};

use crate::limits::OPEN_WAIT;

/// The longest deadline. A step that hangs keeps its place in a pool or a queue until then.
const WAIT_MAX: Duration = Duration::from_secs(40);

/// How long a slow step lengthens the deadline: beyond the pause with which drivers try again.
const REMEMBERED: Duration = Duration::from_secs(60);

/// The deadline of one kind of step: [`OPEN_WAIT`], or twice the time of a recent slower try.
#[derive(Default)]
pub(crate) struct Patience {
    /// The longer deadline, and when a step last needed it.
    raised: Mutex<Option<(Duration, Instant)>>,
}

impl Patience {
    /// Runs a step until the present deadline.
    pub(crate) async fn within<T>(&self, step: impl Future<Output = T>) -> Result<T, Elapsed> {
        let began = Instant::now();
        let done = timeout(self.wait(), step).await;
        if began.elapsed() >= OPEN_WAIT {
            let wait = (began.elapsed() * 2).clamp(self.wait(), WAIT_MAX);
            *self.raised() = Some((wait, Instant::now()));
        }
        done
    }

    fn wait(&self) -> Duration {
        let recent = self.raised().filter(|(_, at)| at.elapsed() < REMEMBERED);
        recent.map_or(OPEN_WAIT, |(wait, _)| wait)
    }

    fn raised(&self) -> MutexGuard<'_, Option<(Duration, Instant)>> {
        self.raised.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
