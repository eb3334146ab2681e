//! Decides when the overlapped flush steps aside.
//!
//! The overlap spends processor time to save a wait. Where many commits meet a host without idle
//! processors, they wait for those and not for the disk, and sending WAL twice only slows them.

use std::time::{Duration, Instant};

use crate::limits;

/// The time that all the host's processors have spent, in clock ticks.
#[derive(Debug, Clone, Copy, Default)]
struct Ticks {
    all: u64,
    idle: u64,
}

impl Ticks {
    /// Zeros without `/proc`, so that such a host never counts as busy.
    fn read() -> Self {
        Self::parse(&std::fs::read_to_string("/proc/stat").unwrap_or_default())
    }

    /// The first line has user, nice, system, idle, iowait, irq, softirq and steal. Commits do not
    /// wait for processes with a low priority.
    fn parse(stat: &str) -> Self {
        let ticks = stat.split_whitespace().skip(1).map_while(|word| word.parse().ok());
        let ticks: Vec<u64> = ticks.take(8).collect();
        let idle = [1, 3, 4].iter().filter_map(|index| ticks.get(*index)).sum();
        Self { all: ticks.iter().sum(), idle }
    }

    fn busy_percent_since(self, earlier: Self) -> u64 {
        let all = self.all.saturating_sub(earlier.all);
        let busy = all.saturating_sub(self.idle.saturating_sub(earlier.idle));
        (busy * 100).checked_div(all).unwrap_or_default()
    }
}

/// Whether the overlap loses with so many writes to the WAL within this time.
fn loses(busy_percent: u64, writes: u32, time: Duration) -> bool {
    busy_percent >= limits::OVERLAP_ASIDE_FROM
        && f64::from(writes) >= limits::OVERLAP_WRITES_MIN * time.as_secs_f64()
}

/// Watches the host while PostgreSQL writes WAL.
pub(crate) struct Headroom {
    since: Instant,
    ticks: Ticks,
    writes: u32,
}

impl Headroom {
    pub(crate) fn new() -> Self {
        Self { since: Instant::now(), ticks: Ticks::read(), writes: 0 }
    }

    /// Counts a write to the WAL. Returns whether the overlap should step aside.
    pub(crate) fn is_used_up(&mut self) -> bool {
        self.writes += 1;
        let time = self.since.elapsed();
        if time < limits::HEADROOM_LOOK || self.writes < limits::HEADROOM_WRITES {
            return false;
        }
        let earlier = std::mem::replace(self, Self::new());
        #[cfg(feature = "sabotage")]
        if crate::sabotage::is("headroom") {
            return false;
        }
        loses(self.ticks.busy_percent_since(earlier.ticks), earlier.writes, time)
    }

    /// Waits until the host has time for the overlap again.
    pub(crate) async fn regained() {
        loop {
            let earlier = Ticks::read();
            tokio::time::sleep(limits::HEADROOM_LOOK).await;
            if Ticks::read().busy_percent_since(earlier) < limits::OVERLAP_BACK_UNDER {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_for_a_disk_and_work_of_low_priority_count_as_idle() {
        let earlier = Ticks::parse("cpu  100 100 100 100 100 0 0 0 7 7\ncpu0 1 1 1 1");
        let later = Ticks::parse("cpu  140 110 120 110 110 0 5 5 9 9\ncpu0 2 2 2 2");
        assert_eq!(later.busy_percent_since(earlier), 70);
        assert_eq!(Ticks::parse("").busy_percent_since(earlier), 0);
    }

    #[test]
    fn only_many_commits_on_a_busy_host_lose() {
        let second = Duration::from_secs(1);
        assert!(loses(95, 200, second));
        assert!(!loses(75, 200, second));
        assert!(!loses(100, 200, 20 * second));
    }
}
