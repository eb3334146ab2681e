//! An application's choices: what to write, when to retry, and when to use the next gateway.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Result;
use quorate_history::Outcome;

use super::judge::Attempt;
use super::program::Program;
use super::protocol::{Action, Answer};
use crate::attack::client::{Scene, pace};
use crate::random::Random;

/// All ways to write, in the proportions of an attack.
pub const FULL_MIX: [Action; 9] = [
    Action::Transaction,
    Action::Transaction,
    Action::Transaction,
    Action::Nested,
    Action::Abandon,
    Action::Prepared,
    Action::Literal,
    Action::Keyed,
    Action::Keyed,
];
/// The longest think time. An application is in a block most of the time, so that faults hit one.
const THINK_MS_MAX: usize = 200;
/// Query timeouts. The first expires during a failover, and the second outlasts most.
const TIMEOUT_SECONDS: [u64; 2] = [1, 5];
/// How often a write is its connection's last. Closing reveals writes that were left uncommitted.
const RECONNECT_PERMILLE: usize = 20;
/// Pause before a login, so that applications do not flood a cluster that rejects them.
const CONNECT_PAUSE: Duration = Duration::from_millis(100);

/// What an application shares with the round.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Passes in which every action succeeded.
    pub(super) clean_passes: AtomicUsize,
    pub(super) stop: AtomicBool,
}

/// What an application did.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) attempts: Vec<Attempt>,
    /// A line for each request, with its times and its answer.
    pub(super) transcript: String,
    /// Why the program ended early.
    pub(super) failure: Option<anyhow::Error>,
}

pub(super) struct Application {
    program: Program,
    scene: Scene,
    /// What lasting slowness adds to each timeout.
    added_seconds: u64,
    random: Random,
    progress: Arc<Progress>,
    gateway: usize,
    is_connected: bool,
    history: History,
}

impl Application {
    pub(super) fn new(
        program: Program,
        scene: Scene,
        added: Duration,
        seed: u64,
        progress: Arc<Progress>,
    ) -> Self {
        let mut random = Random::new(seed);
        let gateway = random.below(scene.gateways.len());
        let history = History::default();
        let added_seconds = added.as_secs_f64().ceil() as u64;
        Self {
            program,
            scene,
            added_seconds,
            random,
            progress,
            gateway,
            is_connected: false,
            history,
        }
    }

    /// Makes passes through `mix`, each in random order, until it is stopped or its program fails.
    pub(super) fn run(mut self, mix: &[Action]) -> History {
        while !self.is_stopped() && self.history.failure.is_none() {
            self.history.failure = self.pass(mix).err();
        }
        self.history
    }

    fn pass(&mut self, mix: &[Action]) -> Result<()> {
        let mut left = mix.to_vec();
        let mut is_clean = true;
        while !left.is_empty() {
            let action = left.swap_remove(self.random.below(left.len()));
            is_clean &= self.write(action)?;
        }
        self.progress.clean_passes.fetch_add(usize::from(is_clean), Ordering::Relaxed);
        Ok(())
    }

    /// Returns whether the write succeeded. Retries a keyed write, as the manual advises.
    fn write(&mut self, action: Action) -> Result<bool> {
        let id = self.history.attempts.last().map_or(1, |last| last.id + 1);
        while !self.is_stopped() {
            if !self.is_connected {
                self.connect()?;
                continue;
            }
            let has_succeeded = !matches!(self.attempt(id, action)?, Answer::Error { .. });
            pace(&mut self.random);
            if has_succeeded || action != Action::Keyed {
                return Ok(has_succeeded);
            }
        }
        Ok(false)
    }

    fn attempt(&mut self, id: i64, action: Action) -> Result<Answer> {
        let think_ms = self.random.below(THINK_MS_MAX);
        let answer = self.ask(&format!("{} {id} {think_ms}", action.name()));
        let outcome = answer.as_ref().map_or(Outcome::Unknown, |answer| answer.outcome(action));
        self.history.attempts.push(Attempt { id, action, outcome });
        let answer = answer?;
        self.is_connected = answer.keeps_connection() && !self.random.chance(RECONNECT_PERMILLE);
        Ok(answer)
    }

    fn connect(&mut self) -> Result<()> {
        std::thread::sleep(CONNECT_PAUSE);
        self.gateway = (self.gateway + 1) % self.scene.gateways.len();
        let address = self.scene.gateways[self.gateway].addr;
        let timeout = self.random.pick(&TIMEOUT_SECONDS) + self.added_seconds;
        let request = format!("connect {} {} {timeout}", address.ip(), address.port());
        self.is_connected = self.ask(&request)? == Answer::Ok;
        Ok(())
    }

    fn ask(&mut self, request: &str) -> Result<Answer> {
        let clock = self.scene.clock;
        let seconds = || Duration::from_micros(clock.now().0).as_secs_f64();
        let began = seconds();
        let answer = self.program.ask(request)?;
        let node = &self.scene.gateways[self.gateway].name;
        let line = format!("{began:.3} {:.3} {node} {request}: {answer:?}\n", seconds());
        self.history.transcript.push_str(&line);
        Ok(answer)
    }

    fn is_stopped(&self) -> bool {
        self.progress.stop.load(Ordering::Relaxed)
    }
}
