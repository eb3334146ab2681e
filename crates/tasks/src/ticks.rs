//! One clock for all periodic work, so that loops wake their thread together.
//!
//! Waking a thread costs more than most loops' work, above all in a virtual machine.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Sleeps until the next multiple of `period`, so for `period` at most. A retry that needs a whole
/// pause must use `sleep`, and so must loops that would compete for one connection.
pub fn tick(period: Duration) -> Sleep {
    let now = Instant::now();
    sleep_until(now + remainder(now - *ORIGIN, period))
}

/// The time until that tick, for a thread without a runtime.
pub fn until_tick(period: Duration) -> Duration {
    remainder(ORIGIN.elapsed(), period)
}

fn remainder(elapsed: Duration, period: Duration) -> Duration {
    let passed = elapsed.as_nanos().checked_rem(period.as_nanos()).unwrap_or_default();
    period.saturating_sub(Duration::from_nanos(passed as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_meet_and_no_pause_exceeds_its_period() {
        let ms = Duration::from_millis;
        assert_eq!([100, 250, 1000].map(|period| remainder(ms(1930), ms(period))), [ms(70); 3]);
        assert_eq!(remainder(ms(500), ms(250)), ms(250));
        assert_eq!(remainder(ms(500), Duration::ZERO), Duration::ZERO);
    }
}
