//! The loads and events that a run can combine.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;

/// `LOAD:EVENT[:xTIMES][:SECONDSs][:MILLISECONDSms][:chart]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Case {
    pub(super) load: Load,
    pub(super) event: Event,
    pub(super) times: usize,
    pub(super) before: Option<Duration>,
    pub(super) round_trip: Option<Duration>,
    pub(super) is_charted: bool,
}

impl Case {
    /// Its name for the manual. Runs of the same title share a row.
    pub(super) fn title(&self) -> String {
        let load = match self.load {
            Load::Idle => "Idle",
            Load::Tpcb => "TPC-B",
            Load::Reads => "Reads",
            Load::Batch => "Batch job",
            Load::Index => "New index",
        };
        let event = match self.event {
            Event::None => "",
            Event::Kill => ", PostgreSQL crashes",
            Event::Silence => ", the host goes silent",
            Event::Switchover => ", switchover",
        };
        let distance = self.round_trip.map(|it| format!(", {} ms apart", it.as_millis()));
        format!("{load}{event}{}", distance.unwrap_or_default())
    }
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
    /// The writer's host is lost, and returns when writes have worked again for a while.
    Silence,
    Switchover,
}

impl FromStr for Case {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut words = text.split(':');
        let load = Load::from_str(words.next().unwrap_or_default(), false)
            .map_err(|_| "the loads are idle, tpcb, reads, batch and index")?;
        let event = Event::from_str(words.next().unwrap_or_default(), false)
            .map_err(|_| "the events are kill, silence, switchover and none")?;
        let mut case =
            Self { load, event, times: 1, before: None, round_trip: None, is_charted: false };
        let positive = |digits: Option<&str>| digits?.parse::<u16>().ok().filter(|it| *it > 0);
        for word in words {
            if let Some(times) = positive(word.strip_prefix('x')) {
                case.times = times.into();
            } else if let Some(seconds) = positive(word.strip_suffix('s')) {
                case.before = Some(Duration::from_secs(seconds.into()));
            } else if let Some(ms) = positive(word.strip_suffix("ms")) {
                case.round_trip = Some(Duration::from_millis(ms.into()));
            } else if word == "chart" {
                case.is_charted = true;
            } else {
                return Err(format!("{word:?} is like none of x5, 20s, 80ms and chart"));
            }
        }
        if event == Event::Silence && case.times > 1 {
            return Err("a second silence could hit the clients' host: use --runs".to_owned());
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
        let (event, round_trip) = (Event::Switchover, Some(Duration::from_millis(80)));
        let case =
            Case { load: Load::Batch, event, times: 5, before, round_trip, is_charted: true };
        assert_eq!("batch:switchover:x5:20s:80ms:chart".parse(), Ok(case));
        for wrong in ["", "batch", "kill:batch", "batch:kill:5", "batch:kill:x0", "idle:silence:x2"]
        {
            assert!(wrong.parse::<Case>().is_err(), "{wrong}");
        }
    }
}
