//! Decides which backlog sets the pace.
//!
//! Each standby has an *allowance*: bytes of its backlog that do not count. A standby that arrives
//! with a backlog gets all of it allowed, and loses a part of the allowance with each byte that it
//! replays. Clients thus keep most of their rate while it catches up. A switchover uses the same
//! means, but goes on below zero, until the backlog is gone. So does a standby outside the cohort,
//! because even a backlog within the budget can keep it out.

use std::collections::BTreeMap;
use std::time::Duration;

use super::meter::{Meter, Sample};
use super::missed::Missed;
use super::pace::{ONSET, Pace, WalOrigins};
use super::{BUDGET_MS, Backlog, Exemption, ReplayReport};
use crate::NodeId;

/// The backlog at which a switchover begins to hold clients.
pub const SWITCHOVER_BACKLOG: Duration = Duration::from_millis(300);
/// The part of a standby's replay that reduces its allowance. Clients get the rest.
const CATCH_UP_SHARE: f64 = 0.2;
/// The same for a standby outside the cohort, as far as large transactions write the WAL. They give up
/// the same bytes either way, and meanwhile one more fault could stop the cluster.
const RETURN_SHARE: f64 = 0.75;
/// The same before a switchover.
const SWITCHOVER_SHARE: f64 = 0.5;
/// The lowest allowance, in budgets. It gives the longest delays without any backlog.
const ALLOWANCE_MIN: f64 = -2.5;
/// A standby is slow if it is busy for at least this share of the time,
const SLOW_BUSY_SHARE: f64 = 0.7;
/// and another one replays so many times as fast.
const SLOW_TIMES: f64 = 4.0;
/// Seconds over which the origins of the WAL are averaged.
const ORIGINS_SECONDS: f64 = 3.0;

/// What pacing is to achieve.
#[derive(Debug, Clone, Copy, Default)]
pub struct Goal {
    /// `replay_budget_ms`.
    pub budget: Option<Duration>,
    /// Whether a switchover waits for the end of the backlogs.
    pub is_switching_over: bool,
    /// Its target, which counts even if it is slow.
    pub target: Option<NodeId>,
    /// Whether a standby that can take over rewinds or recovers, and will then stream.
    pub awaits_return: bool,
}

/// The writer's state for pacing, in one term.
#[derive(Debug, Clone, Default)]
pub struct Controller {
    standbys: BTreeMap<NodeId, Standby>,
    origins: WalOrigins,
    missed: Missed,
}

#[derive(Debug, Clone)]
struct Standby {
    meter: Meter,
    allowance: f64,
    is_slow: bool,
}

impl Controller {
    /// Takes a look at the standbys that can take over, and the WAL written in the last `step`.
    pub fn observe(
        &mut self,
        samples: &BTreeMap<NodeId, Sample>,
        (written, step): (WalOrigins, Duration),
        goal: Goal,
    ) -> ReplayReport {
        self.origins = self.origins.faded((-step.as_secs_f64() / ORIGINS_SECONDS).exp(), written);
        if samples.keys().any(|node| !self.standbys.contains_key(node)) {
            self.missed = Missed::default();
        }
        self.standbys.retain(|node, _| samples.contains_key(node));
        let is_current = |it: &&Standby| !it.meter.is_stuck() && !it.is_behind(goal);
        let current = self.standbys.values().filter(is_current);
        let best_rate = current.map(|it| it.meter.proven_rate()).fold(0.0, f64::max);
        let mut report = ReplayReport::default();
        let mut budgets = 0.0_f64;
        for (node, sample) in samples {
            let standby = self.standbys.entry(*node).or_insert_with(|| Standby::new(*sample));
            let growth = sample.backlog.saturating_sub(standby.meter.backlog());
            let replayed = standby.meter.observe(*sample, step);
            if standby.meter.waits_for_query() {
                standby.allowance += growth as f64;
            }
            standby.judge_speed(best_rate, goal);
            standby.is_slow &= goal.target != Some(*node);
            budgets = budgets.max(standby.counted(replayed, goal, self.origins));
            report.backlogs.insert(*node, standby.backlog(goal));
            report.lasting_rate = report.lasting_rate.max(standby.meter.lasting_rate());
        }
        let mut pace = Pace::at(budgets, self.origins);
        let budget_bytes = self.standbys.values().map(|it| it.budget_bytes(goal)).reduce(f64::max);
        if let Some(bytes) = budget_bytes.filter(|_| goal.awaits_return && goal.budget.is_some()) {
            pace.large_percent = pace.large_percent.max(self.missed.add((written, step), bytes));
        }
        ReplayReport { pace, ..report }
    }
}

impl Standby {
    fn new(first: Sample) -> Self {
        Self { meter: Meter::new(first), allowance: first.backlog as f64, is_slow: false }
    }

    /// The bytes that it replays within the budget.
    fn budget_bytes(&self, goal: Goal) -> f64 {
        self.meter.rate() * goal.budget.unwrap_or(Duration::from_millis(BUDGET_MS)).as_secs_f64()
    }

    /// A slow standby counts again when it has caught up.
    fn judge_speed(&mut self, best_rate: f64, goal: Goal) {
        let is_slower = self.meter.busy_share() >= SLOW_BUSY_SHARE
            && self.meter.rate() * SLOW_TIMES < best_rate;
        self.is_slow = self.is_behind(goal) && (self.is_slow || is_slower);
    }

    fn is_behind(&self, goal: Goal) -> bool {
        self.meter.backlog() as f64 > ONSET * self.budget_bytes(goal)
    }

    /// Updates the allowance. Returns the backlog beyond it, in budgets.
    fn counted(&mut self, replayed: f64, goal: Goal, origins: WalOrigins) -> f64 {
        let (backlog, budget) = (self.meter.backlog() as f64, self.budget_bytes(goal));
        let at_onset = backlog - ONSET * budget;
        let is_ready = backlog < self.meter.rate() * SWITCHOVER_BACKLOG.as_secs_f64() / 2.0;
        self.allowance = match goal {
            _ if self.is_slow || self.meter.is_stuck() => backlog,
            Goal { is_switching_over: true, .. } if is_ready => at_onset,
            Goal { is_switching_over: true, .. } => {
                let left = self.allowance - SWITCHOVER_SHARE * replayed;
                left.min(at_onset).max(ALLOWANCE_MIN * budget)
            }
            Goal { budget: None, .. } => backlog,
            Goal { budget: Some(_), .. } if self.meter.is_returning() => {
                let share =
                    RETURN_SHARE - (RETURN_SHARE - CATCH_UP_SHARE) * origins.blame(origins.small);
                // No more than one budget counts, because beyond it all commits would wait.
                (self.allowance - share * replayed).clamp(backlog - budget, at_onset)
            }
            Goal { budget: Some(_), .. } => {
                (self.allowance - CATCH_UP_SHARE * replayed).clamp(0.0, backlog)
            }
        };
        (backlog - self.allowance) / budget
    }

    fn backlog(&self, goal: Goal) -> Backlog {
        let bytes = self.meter.backlog();
        let exemption = if self.meter.is_stuck() {
            Some(Exemption::Stuck)
        } else if self.is_slow {
            Some(Exemption::Slow)
        } else {
            let is_behind = goal.budget.is_some() && self.allowance > self.budget_bytes(goal);
            is_behind.then_some(Exemption::CatchingUp)
        };
        Backlog { bytes, ms: (bytes as f64 * 1000.0 / self.meter.rate()) as u64, exemption }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_returning_standby_slows_only_batch_jobs_and_only_for_a_while() {
        const MB: u64 = 1 << 20;
        let percents = |small, budget| {
            let goal = Goal { budget, awaits_return: true, ..Goal::default() };
            let (mut controller, mut sample) = (Controller::default(), Sample::default());
            let written = (WalOrigins { all: MB, small, bounded: MB }, Duration::from_secs(1));
            sample.is_working = true;
            let look = |_| {
                sample.applied.0 += 10 * MB;
                let samples = [(NodeId::new("n2").unwrap(), sample)].into();
                let pace = controller.observe(&samples, written, goal).pace;
                assert_eq!((pace.small_percent, pace.commit_ms), (0, 0));
                pace.large_percent
            };
            let all = Vec::from_iter((0..700).map(look));
            [5, 60, 599, 600].map(|second| all[second])
        };
        let budget = Some(Duration::from_secs(3));
        assert_eq!(percents(0, budget), [0, 300, 300, 0]);
        assert_eq!(percents(MB, budget), [0; 4]);
        assert_eq!(percents(0, None), [0; 4]);
    }

    #[test]
    fn a_standby_that_waits_for_a_query_slows_nobody() {
        let goal = Goal { budget: Some(Duration::from_secs(3)), ..Goal::default() };
        let node = NodeId::new("n2").unwrap();
        for bytes in [3_000, 3_000_000] {
            let mut controller = Controller::default();
            let mut sample = Sample { is_working: true, is_in_conflict: true, ..Sample::default() };
            let written = WalOrigins { all: bytes, small: bytes, bounded: bytes };
            for step in 0..300 {
                sample.backlog += bytes;
                let written = (written, Duration::from_millis(100));
                let report = controller.observe(&[(node, sample)].into(), written, goal);
                assert_eq!(report.pace, Pace::default(), "step {step} of {bytes} bytes");
                let is_stuck = report.backlogs[&node].exemption == Some(Exemption::Stuck);
                assert_eq!(is_stuck, step >= 29);
            }
        }
    }
}
