//! The loads and events that a run can combine.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;

/// `LOAD:EVENT[:xTIMES][:SECONDSs]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Case {
    pub(super) load: Load,
    pub(super) event: Event,
    pub(super) times: usize,
    pub(super) before: Option<Duration>,
}

/// The work beside the light writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Load {
    Idle,
    /// pgbench's usual transaction.
    Tpcb,
    /// Single rows, from a range that fits into the buffers.
    Reads,
    /// Updates of thousands of neighbouring rows.
    Batch,
    /// One index that is nearly as large as its table.
    Index,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Event {
    None,
    Kill,
    Switchover,
}

impl FromStr for Case {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut words = text.split(':');
        let load = Load::from_str(words.next().unwrap_or_default(), false)
            .map_err(|_| "the loads are idle, tpcb, reads, batch and index")?;
        let event = Event::from_str(words.next().unwrap_or_default(), false)
            .map_err(|_| "the events are kill, switchover and none")?;
        let mut case = Self { load, event, times: 1, before: None };
        let positive = |digits: Option<&str>| digits?.parse::<u16>().ok().filter(|it| *it > 0);
        for word in words {
            match (positive(word.strip_prefix('x')), positive(word.strip_suffix('s'))) {
                (Some(times), _) => case.times = times.into(),
                (_, Some(seconds)) => case.before = Some(Duration::from_secs(seconds.into())),
                (None, None) => return Err(format!("{word:?} is neither like x5 nor like 20s")),
            }
        }
        Ok(case)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{:?}:{:?}", self.load, self.event).to_lowercase())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cases_are_read() {
        let before = Some(Duration::from_secs(20));
        let case = Case { load: Load::Batch, event: Event::Switchover, times: 5, before };
        assert_eq!("batch:switchover:x5:20s".parse(), Ok(case));
        for wrong in ["", "batch", "kill:batch", "batch:kill:5", "batch:kill:x0"] {
            assert!(wrong.parse::<Case>().is_err(), "{wrong}");
        }
    }
}
