//! Probes the server, and watches its processes while an answer is overdue.
//!
//! A probe is never given up for being slow. Its successor would need a new server process, which
//! an overloaded host starts even more slowly.
//!
//! A probe that waits for a lock or a free connection shows no hang, and counts as answered.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_core::Moment;
use quorate_core::limits::{OBSERVER_GAP, SERVER_PROMPT};
use quorate_core::node::Server;
use quorate_core::silent_server::Silence;
use quorate_link::clock;
use quorate_postgres::{Activity, Mode, Probe, Status};

use super::{Database, Facts, Part};
use crate::shared::limits::{
    LOCKED_STANDBY_WAIT, PROBE_EVERY, PROBE_WAIT, SILENCE_LOOK, SLOW_ANSWER_KEPT,
};

/// How promptly the running server answers.
#[derive(Debug, Default)]
pub(super) struct Answers(Mutex<Observed>);

#[derive(Debug, Default)]
struct Observed {
    silence: Silence,
    /// The last look at the processes during this silence.
    last: Option<Activity>,
    /// The slowest of the recent answers, and when it came.
    slowest: Option<(Duration, Moment)>,
    /// When a probe last failed at once. A server that does so is broken, not slow.
    rejected: Option<Moment>,
    /// Since when locks have kept the probe from answering.
    locked_since: Option<Moment>,
}

impl Answers {
    fn lock(&self) -> MutexGuard<'_, Observed> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn silence(&self) -> Silence {
        self.lock().silence
    }

    pub(super) fn slow_answer(&self) -> Option<Duration> {
        let observed = self.lock();
        let missing = Some(observed.silence.length).filter(|length| *length >= SERVER_PROMPT);
        observed.recent_slowest().max(missing)
    }

    fn note_answer(&self) {
        let mut observed = self.lock();
        let took = std::mem::take(&mut observed.silence).length;
        observed.last = None;
        if took >= SERVER_PROMPT && observed.recent_slowest().is_none_or(|before| took >= before) {
            observed.slowest = Some((took, clock::now()));
        }
    }

    fn note_look(&self, step: Duration, now: Activity) {
        let mut observed = self.lock();
        let before = observed.last.replace(now).unwrap_or(now);
        let is_recent = |at: Moment| clock::now().since(at) < PROBE_EVERY + SERVER_PROMPT;
        match observed.rejected.is_some_and(is_recent) {
            true => observed.silence.observe(step, false, Duration::ZERO),
            false => {
                observed.silence.observe(step, now.is_active, now.used.saturating_sub(before.used));
            }
        }
    }
}

impl Observed {
    fn recent_slowest(&self) -> Option<Duration> {
        let (took, at) = self.slowest?;
        (clock::now().since(at) < SLOW_ANSWER_KEPT).then_some(took)
    }
}

impl Database {
    /// Probes the server until the process ends.
    pub async fn watch_server(self: Arc<Self>) {
        let mut status = self.server.status();
        loop {
            let running = status.borrow_and_update().clone();
            // Answers of an earlier server process say nothing about this one.
            self.probes.facts.send_replace(Facts::default());
            *self.probes.answers.lock() = Observed::default();
            self.probes.recovery_progress.send_replace(None);
            let watching = async {
                let Status::Running { pid } = running else { return std::future::pending().await };
                tokio::join!(
                    self.keep_probing(),
                    self.watch_silence(pid),
                    self.watch_recovery(),
                    self.keep_connections()
                )
            };
            tokio::select! {
                _ = watching => {}
                _ = status.wait_for(|now| *now != running) => {}
            }
        }
    }

    async fn keep_probing(self: &Arc<Self>) {
        let mut access = None;
        loop {
            self.probe().await;
            self.keep_access(&mut access);
            tokio::select! {
                () = quorate_tasks::tick(PROBE_EVERY) => {}
                () = self.probes.look.notified() => {}
            }
        }
    }

    /// Counts only time in which this task ran: an answer may have waited for Quorate.
    async fn watch_silence(&self, postmaster: i32) {
        let mut facts = self.probes.facts.subscribe();
        // A starting server does not answer either.
        let _ = facts.wait_for(|facts| facts.probe.is_some()).await;
        let mut pause = PROBE_EVERY + SILENCE_LOOK;
        loop {
            let began = clock::now();
            let look = async {
                tokio::time::sleep(pause).await;
                tokio::task::spawn_blocking(move || quorate_postgres::activity(postmaster)).await
            };
            pause = tokio::select! {
                biased;
                _ = facts.changed() => {
                    self.probes.answers.note_answer();
                    PROBE_EVERY + SILENCE_LOOK
                }
                activity = look => {
                    let step = clock::now().since(began).min(OBSERVER_GAP);
                    let activity = activity.unwrap_or_default();
                    self.probes.answers.note_look(step, activity);
                    if activity.has_blocked_login && self.admin.is_probe_logging_in() {
                        self.note_lock().await;
                    }
                    SILENCE_LOOK
                }
            };
        }
    }

    /// Probes the server now, so that the next decision uses its present state.
    pub(super) async fn refresh(&self) {
        let _ = tokio::time::timeout(PROBE_WAIT, self.probe()).await;
    }

    /// A standby holds its writer's exclusive locks until further WAL or a promotion releases them,
    /// and both need the probe. After a restart, Quorate reads the end of such a server's WAL from
    /// its files instead ([`quorate_core::node::Data::Mute`]).
    async fn note_lock(&self) {
        self.probes.facts.send_modify(|_| {});
        let since = *self.probes.answers.lock().locked_since.get_or_insert_with(clock::now);
        if self.probes.fact() == Server::Standby
            && self.config.part() == Part::Standby
            && *self.relays.feed.live().borrow() == 0
            && clock::now().since(since) >= LOCKED_STANDBY_WAIT
        {
            tracing::warn!("restarting PostgreSQL, because its WAL ends while a catalog is locked");
            self.server.stop(Mode::Fast).await;
        }
    }

    async fn probe(&self) {
        let asked = clock::now();
        match self.admin.probe().await {
            Ok(probe) => {
                self.probes.answers.lock().locked_since = None;
                self.config.check_resources(&probe).await;
                self.probes.facts.send_modify(|facts| facts.take(probe, asked));
            }
            Err(e) if e.is_locked() => self.note_lock().await,
            // A server whose connections are all taken, or that shuts down, is busy, not hung.
            Err(e) if e.is_server_full() || self.server.is_stopping() => {
                self.probes.facts.send_modify(|_| {});
            }
            Err(_) if clock::now().since(asked) < SERVER_PROMPT => {
                self.probes.answers.lock().rejected = Some(clock::now());
            }
            Err(_) => {}
        }
    }
}

impl Facts {
    fn take(&mut self, probe: Probe, asked: Moment) {
        // A job's probe has overtaken this one.
        if asked < self.asked {
            return;
        }
        let is_same = self.probe.as_ref().is_some_and(|known| known.started_at == probe.started_at);
        let shows = if is_same { self.shows } else { Default::default() };
        let shows = shows.look(probe.snapshot_end, probe.next_id);
        *self = Self { probe: Some(probe), asked, shows };
    }
}
