//! A calm day asks whether PostgreSQL alone would have done better. An attack cannot tell, because
//! an outage loses no data.
//!
//! ```text
//!                         ┌─▶ a cluster of three nodes ──────────────┐
//! seed ─▶ clients, chores ┤                                          ├─▶ verdict
//!                         └─▶ a primary with a synchronous standby ──┘
//! ```
//!
//! Both sides run at the same time, so a busy host delays both.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::binary::Binary;
use crate::onlookers::Onlooker;
use crate::random::Random;
use crate::{Cluster, logs};

mod chores;
mod clients;
mod rig;
mod schedule;
mod side;
mod verdict;
mod writers;

use rig::Rig;
pub use schedule::Chore;
use schedule::Round;
pub use verdict::Verdict;
use writers::Writers;

/// The least length of a round, which keeps the load light.
const ROUND: Duration = Duration::from_secs(20);

/// More often than people scrape, so that watching meets each chore.
const SCRAPE_EVERY: Duration = Duration::from_secs(3);

/// The options of a day.
#[derive(Debug, Clone)]
pub struct CalmDay {
    /// The seed of all choices.
    pub seed: u64,
    /// No round begins after this time, once each chore has run and a writer that should has died.
    pub time: Duration,
    /// The program of the nodes.
    pub binary: Binary,
    /// The directory of PostgreSQL's programs.
    pub programs: PathBuf,
    /// Whether the cluster begins as a plain server that already has the data.
    pub takes_over: bool,
    /// When writers die.
    pub deaths: Deaths,
    /// The chores.
    pub chores: Vec<Chore>,
    /// The directory for the logs of a failed day.
    pub keep: PathBuf,
}

/// The part of the day in which the writer dies once in each round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Deaths {
    /// There is no fault.
    Never,
    /// After half of the time, once each chore has run without a fault.
    SecondHalf,
    /// From the first round on.
    Always,
}

impl CalmDay {
    /// Runs the day. An error means that it could not begin, or that `stop` has ended it.
    pub fn run(&self, stop: &AtomicBool) -> Result<Verdict> {
        let mut cluster = rig::cluster(self)?;
        let verdict =
            Rig::start(self, &mut cluster).and_then(|rig| self.live(&mut cluster, &rig, stop));
        ensure!(!stop.load(Ordering::Relaxed), "the day was interrupted, and has no verdict");
        let report = match &verdict {
            Ok(good) if good.is_good() => return verdict,
            Ok(bad) => bad.to_string(),
            Err(error) => format!("{error:#}"),
        };
        let dir = logs::save_in(cluster.dir(), &self.keep);
        let said = ["status", "events"].map(|it| cluster.says("n1", &[it]).unwrap_or_default());
        let report = format!("seed {}\n{report}\n\n{}", self.seed, said.join("\n"));
        match std::fs::write(dir.join("report.txt"), report) {
            Ok(()) => eprintln!("kept the logs in {}", dir.display()),
            Err(error) => eprintln!("cannot keep the logs in {}: {error}", dir.display()),
        }
        verdict
    }

    fn live(&self, cluster: &mut Cluster, rig: &Rig, stop: &AtomicBool) -> Result<Verdict> {
        let scrapers = cluster.nodes().iter().map(|it| Onlooker::scraper(it.web(), SCRAPE_EVERY));
        let onlookers =
            Vec::from_iter(scrapers.chain([Onlooker::browser(cluster.node("n2")?.web())]));
        let mut writers = Writers::watch(cluster, &rig.cluster)?;
        let now = std::time::UNIX_EPOCH.elapsed()?.as_secs();
        let (hour, rest) = (now / 3600 % 24, verdict::clock(Duration::from_secs(now % 3600)));
        rig.cluster.note(&format!("the day begins at {hour:02}:{rest} UTC"));
        let over = &AtomicBool::new(false);
        let ended = scope(|threads| {
            for side in rig.sides() {
                for number in 0..clients::CLIENTS {
                    threads
                        .spawn(move || clients::work(side, number, self.seed, &rig.contents, over));
                }
            }
            let ended = self.play_rounds(rig, &mut writers, stop);
            over.store(true, Ordering::Relaxed);
            ended
        });
        let seen = Vec::from_iter(onlookers.iter().map(Onlooker::seen));
        eprintln!("the scrapers and the page saw tables {seen:?} times");
        let ended = ended.and_then(|()| {
            ensure!(!seen.contains(&0), "a scraper or the page saw no tables");
            Ok(())
        });
        let mut day = writers.day;
        day.breakdown = ended.err().map(|it| (rig.cluster.began.elapsed(), format!("{it:#}")));
        [day.cluster, day.plain] = rig.sides().map(|side| {
            let stored =
                side.attempt(verdict::Actor::Client, "the last read", || clients::stored(side));
            verdict::Record { stored: stored.ok(), ..side.state().record.clone() }
        });
        Ok(day.judge())
    }

    fn play_rounds(&self, rig: &Rig, writers: &mut Writers<'_>, stop: &AtomicBool) -> Result<()> {
        let mut random = Random::new(self.seed);
        let first = schedule::deal(&self.chores, &mut random);
        let least = first.len();
        let later = std::iter::repeat_with(|| schedule::deal(&self.chores, &mut random)).flatten();
        for (number, round) in (1..).zip(first.into_iter().chain(later)) {
            let now = rig.cluster.began.elapsed();
            let owes_death = self.deaths != Deaths::Never && writers.day.deaths.is_empty();
            if stop.load(Ordering::Relaxed) || (number > least && now >= self.time && !owes_death) {
                break;
            }
            let kills = match self.deaths {
                Deaths::Never => false,
                Deaths::SecondHalf => number > least && now >= self.time / 2,
                Deaths::Always => true,
            };
            let chores =
                Vec::from_iter(round.tasks.iter().map(|it| it.chore.to_string())).join(", ");
            let [now, end] = [now, self.time].map(verdict::clock);
            eprintln!("{now} of {end}, round {number}: {chores}");
            for side in rig.sides() {
                side.state().round = number;
            }
            play(rig, writers, &round, kills)?;
            writers.recover()?;
        }
        Ok(())
    }
}

fn play(rig: &Rig, writers: &mut Writers<'_>, round: &Round, kills: bool) -> Result<()> {
    let began = Instant::now();
    scope(|threads| {
        let all = round.tasks.iter().flat_map(|task| rig.sides().map(|side| (side, *task)));
        let running: Vec<_> =
            all.map(|(side, task)| threads.spawn(move || chores::perform(side, task))).collect();
        if kills {
            sleep(round.death_after);
            writers.kill()?;
        }
        while began.elapsed() < ROUND || running.iter().any(|it| !it.is_finished()) {
            sleep(writers::LOOK);
            writers.look();
        }
        Ok(())
    })
}
