//! Simulates pacing: the real controller, with sessions that write in a loop and two standbys.
//!
//! It has what makes a controller oscillate: a pace reaches the sessions late, transactions take
//! time, replay is uneven, and the writer sees a standby's activity only with its heartbeats.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_core::replay::{Controller, Goal, Pace, ReplayReport, Sample, WalOrigins};
use quorate_core::{Lsn, NodeId};
use quorate_scenario::random::Random;

const TICK: Duration = Duration::from_millis(10);
const TICKS_PER_LOOK: u32 = 10;
const TICKS_PER_HEARTBEAT: u32 = 25;
const TICKS_PER_SECOND: u32 = 100;
/// Looks of the controller until a pace reaches the sessions.
const LOOKS_UNDER_WAY: usize = 4;
const SESSIONS: usize = 8;
/// Least and most ticks of a transaction.
const TRANSACTION_TICKS: (u64, u64) = (5, 20);

/// A writer under a batch job. Its public fields may change between two runs.
#[derive(Debug)]
pub struct Cluster {
    /// Megabytes a second that the sessions write if nothing slows them.
    pub demand: u64,
    /// Megabytes a second that each standby can replay.
    pub rates: [u64; 2],
    /// The controller's goal.
    pub goal: Goal,
    random: Random,
    controller: Controller,
    paces: VecDeque<Pace>,
    sessions: [Session; SESSIONS],
    standbys: [Sample; 2],
    written: WalOrigins,
    end: Lsn,
}

/// Ticks of the present or last transaction, and since its beginning.
#[derive(Debug, Clone, Copy, Default)]
struct Session {
    length: u32,
    age: u32,
}

/// What happened in one second.
#[derive(Debug, Clone)]
pub struct Second {
    /// Megabytes of new WAL.
    pub written: u64,
    /// The true seconds that each standby needs for its backlog.
    pub backlogs: [f64; 2],
    /// The controller's last report.
    pub report: ReplayReport,
}

impl Cluster {
    /// An idle cluster whose batch job begins now.
    pub fn new(seed: u64, demand: u64, rates: [u64; 2], budget: Option<Duration>) -> Self {
        Self {
            demand,
            rates,
            goal: Goal { budget, ..Goal::default() },
            random: Random::new(seed),
            controller: Controller::default(),
            paces: [Pace::default(); LOOKS_UNDER_WAY].into(),
            sessions: Default::default(),
            standbys: Default::default(),
            written: WalOrigins::default(),
            end: Lsn(0),
        }
    }

    /// Runs for so many seconds.
    pub fn run(&mut self, seconds: usize) -> Vec<Second> {
        (0..seconds).map(|_| self.second()).collect()
    }

    fn second(&mut self) -> Second {
        let (before, mut report) = (self.end, ReplayReport::default());
        let speeds = self.rates.map(|rate| per_tick(rate) * self.random.between(80, 120) / 100);
        for tick in 1..=TICKS_PER_SECOND {
            self.write();
            for (standby, speed) in self.standbys.iter_mut().zip(speeds) {
                let work = self.end.bytes_since(standby.applied);
                standby.applied.0 += work.min(speed);
                standby.backlog = work.saturating_sub(speed);
                if tick % TICKS_PER_HEARTBEAT == 0 {
                    standby.is_working = self.random.between(0, speed) < work;
                }
            }
            if tick % TICKS_PER_LOOK == 0 {
                report = self.look();
            }
        }
        let backlog = |i: usize| self.standbys[i].backlog as f64 / (self.rates[i] << 20) as f64;
        Second {
            written: self.end.bytes_since(before) >> 20,
            backlogs: [0, 1].map(backlog),
            report,
        }
    }

    fn write(&mut self) {
        for session in &mut self.sessions {
            let took = TICK * session.length;
            if TICK * session.age >= took + self.paces[0].delay(took, true) {
                let length = self.random.between(TRANSACTION_TICKS.0, TRANSACTION_TICKS.1) as u32;
                *session = Session { length, age: 0 };
            }
            if session.age < session.length {
                let bytes = per_tick(self.demand) / SESSIONS as u64;
                self.end.0 += bytes;
                self.written.add(bytes, Some(bytes * u64::from(session.age)));
            }
            session.age += 1;
        }
    }

    fn look(&mut self) -> ReplayReport {
        let names = ["n2", "n3"].map(|name| NodeId::new(name).expect("a valid name"));
        let samples: BTreeMap<_, _> = names.into_iter().zip(self.standbys).collect();
        let written = (std::mem::take(&mut self.written), TICK * TICKS_PER_LOOK);
        let report = self.controller.observe(&samples, written, self.goal);
        self.paces.pop_front();
        self.paces.push_back(report.pace);
        report
    }
}

fn per_tick(megabytes_a_second: u64) -> u64 {
    (megabytes_a_second << 20) / u64::from(TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use quorate_core::limits::COHORT_ENTRY_LAG;
    use quorate_core::replay::{BUDGET_MS, BUDGETS_MS, Exemption};

    use super::*;

    const BUDGET: Option<Duration> = Some(Duration::from_millis(BUDGET_MS));

    fn rate(seconds: &[Second]) -> u64 {
        seconds.iter().map(|it| it.written).sum::<u64>() / seconds.len() as u64
    }

    fn exemption(second: &Second) -> Option<Exemption> {
        second.report.backlogs.values().last().unwrap().exemption
    }

    #[test]
    fn the_backlog_settles_within_the_budget_and_does_not_oscillate() {
        for (seed, demand) in (0..40).zip([130, 200, 400, 800].into_iter().cycle()) {
            let budget = Duration::from_millis([*BUDGETS_MS.start(), BUDGET_MS, 10_000][seed % 3]);
            let all = Cluster::new(seed as u64, demand, [110, 100], Some(budget)).run(120);
            let (settled, budget) = (&all[40..], budget.as_secs_f64());
            let backlogs = || settled.iter().map(|it| it.backlogs[1]);
            let (least, most) = (backlogs().fold(budget, f64::min), backlogs().fold(0.0, f64::max));
            let case = format!("seed {seed}: {least:.2} to {most:.2} of {budget} s");
            // The controller knows the rate of replay only within its variation of a fifth.
            assert!(most < 1.2 * budget && most < 2.5 * least, "{case}");
            assert!(rate(settled) >= 95, "{case}");
            for it in settled {
                let estimate = it.report.backlogs.values().last().unwrap().ms as f64 / 1000.0;
                assert!((0.75..1.33).contains(&(estimate / it.backlogs[1])), "{case}");
            }
        }
    }

    #[test]
    fn nobody_is_slowed_while_standbys_keep_up_or_without_a_budget() {
        for (demand, budget) in [(90, BUDGET), (400, None)] {
            let all = Cluster::new(1, demand, [100, 100], budget).run(60);
            assert!(all.iter().all(|it| !it.report.pace.is_on()), "{demand}");
        }
    }

    #[test]
    fn a_stuck_standby_is_left_out_and_then_catches_up_at_a_small_price() {
        let mut cluster = Cluster::new(2, 200, [100, 100], BUDGET);
        cluster.run(20);
        cluster.rates[1] = 0;
        let stuck = cluster.run(30);
        assert_eq!(exemption(&stuck[5]), Some(Exemption::Stuck));
        assert!(rate(&stuck[5..]) >= 95);
        cluster.rates[1] = 100;
        let after = cluster.run(200);
        assert_eq!(exemption(&after[20]), Some(Exemption::CatchingUp));
        assert!(rate(&after[..100]) >= 75, "{}", rate(&after[..100]));
        assert!(after[199].backlogs[1] < 3.0 && exemption(&after[199]).is_none());
    }

    #[test]
    fn a_standby_outside_the_cohort_soon_gets_close_enough_to_enter() {
        let entry = |is_outside_cohort| {
            let mut cluster = Cluster::new(4, 200, [100, 0], BUDGET);
            cluster.run(30);
            cluster.rates[1] = 100;
            cluster.standbys[1].is_outside_cohort = is_outside_cohort;
            let all = cluster.run(300);
            let is_close =
                |it: &Second| it.report.backlogs.values().last().unwrap().bytes <= COHORT_ENTRY_LAG;
            all.iter().position(is_close).map(|at| (at, rate(&all[..at])))
        };
        let (seconds, rate) = entry(true).unwrap();
        assert!(seconds < 60 && rate >= 20, "{seconds} s at {rate} MB/s");
        assert_eq!(entry(false), None, "the budget alone would keep it out");
    }

    #[test]
    fn only_a_far_slower_standby_is_left_out() {
        for seed in 0..10 {
            let far = Cluster::new(seed, 80, [100, 10], BUDGET).run(60);
            assert_eq!(exemption(&far[59]), Some(Exemption::Slow), "{seed}");
            assert!(rate(&far[40..]) >= 75, "{seed}");
            let near = Cluster::new(seed, 80, [100, 50], BUDGET).run(300);
            assert!(near.iter().all(|it| exemption(it).is_none()), "{seed}");
        }
    }

    #[test]
    fn a_switchover_works_any_backlog_off_and_leaves_clients_a_share() {
        for (budget, within) in [(BUDGET, 8), (None, 140)] {
            let mut cluster = Cluster::new(3, 300, [100, 100], budget);
            cluster.run(30);
            cluster.goal.is_switching_over = true;
            let all = cluster.run(within);
            let ready = all.iter().position(|it| it.backlogs.iter().all(|left| *left < 0.3));
            assert!(rate(&all[..ready.unwrap()]) >= 40, "{budget:?}");
        }
    }
}
