//! Whether the cluster is idle: all nodes are sound and punctual, and neither the WAL nor the
//! replicated state has changed for a while.
//!
//! Loops that only evaluate facts run less often then. Those that gather facts (heartbeats, probes,
//! the node's loop) never do. A fault ends the idle time with its first sign, well before any of its
//! timeouts, so the decision about it comes no later.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_core::status::{Doing, NodeStatus, WriterStatus};
use quorate_core::symptoms::Symptoms;
use quorate_core::{Lsn, Moment, NodeId};
use quorate_tasks::tick;
use tokio::sync::watch;

use crate::shared::limits::{IDLE_AFTER, IDLE_DELAY_MAX};

/// This node's opinion on that.
#[derive(Debug, Default)]
pub struct Idle {
    is_idle: watch::Sender<bool>,
    seen: Mutex<Seen>,
}

#[derive(Debug, Default)]
struct Seen {
    /// The first check after the last activity.
    quiet_since: Option<Moment>,
    positions: BTreeMap<NodeId, Option<Positions>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Positions {
    flushed: Lsn,
    replayed: Lsn,
    acknowledged: Option<Lsn>,
    serves_reads: bool,
}

impl Idle {
    /// Waits for the next tick of `usual`. While the cluster is idle, waits for that of `idle`, or
    /// for the first activity.
    pub async fn pause(&self, usual: Duration, idle: Duration) {
        let mut is_idle = self.is_idle.subscribe();
        if !*is_idle.borrow_and_update() {
            return tick(usual).await;
        }
        tokio::select! {
            () = tick(idle) => {}
            _ = is_idle.changed() => {}
        }
    }

    /// Notes an activity, or the sign of a fault.
    pub fn interrupt(&self) {
        let mut seen = self.lock();
        seen.quiet_since = None;
        self.is_idle.send_if_modified(std::mem::take);
    }

    pub(crate) fn is_idle(&self) -> bool {
        *self.is_idle.borrow()
    }

    /// Takes the report of any node.
    pub(crate) fn observe(&self, status: &NodeStatus) {
        let now = status.server.as_ref().map(|server| Positions {
            flushed: server.flushed,
            replayed: server.replayed,
            acknowledged: status.writer.as_ref().and_then(|writer| writer.safe),
            serves_reads: server.reads,
        });
        let before = self.lock().positions.insert(status.node, now);
        if before != Some(now) || !is_sound(status) {
            self.interrupt();
        }
    }

    /// Begins the idle time, if nothing has interrupted for long enough.
    pub(crate) fn check(&self, now: Moment) {
        let mut seen = self.lock();
        if now.since(*seen.quiet_since.get_or_insert(now)) >= IDLE_AFTER {
            self.is_idle.send_if_modified(|is_idle| !std::mem::replace(is_idle, true));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_sound(status: &NodeStatus) -> bool {
    let is_short = |ms: u64| Duration::from_millis(ms) < IDLE_DELAY_MAX;
    let healthy = Symptoms {
        coordinator: status.symptoms.coordinator,
        flush_ms: status.symptoms.flush_ms,
        round_trips_ms: status.symptoms.round_trips_ms.clone(),
        ..Symptoms::default()
    };
    let has_no_backlog = |writer: &WriterStatus| {
        let are_current = writer.lags.values().all(|lag| lag.bytes == 0 && lag.broken_ms.is_none());
        writer.serving && writer.leased && are_current && !writer.replay.pace.is_on()
    };
    matches!(status.doing, Doing::Writing | Doing::Following | Doing::Witness)
        && status.symptoms == healthy
        && is_short(status.age_ms)
        && status.disk_ms.is_none_or(is_short)
        && status.hears.values().all(|peer| !peer.gone && peer.silent_ms.is_some_and(is_short))
        && status.writer.as_ref().is_none_or(has_no_backlog)
}

#[cfg(test)]
mod tests {
    use quorate_core::status::{Hearing, ServerStatus};
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::shared::limits::{IDLE_SUSPECT_MIN, SYMPTOMS_EVERY};

    fn standby() -> NodeStatus {
        let new = NodeStatus::new(NodeId::new("n1").unwrap());
        NodeStatus { doing: Doing::Following, server: Some(ServerStatus::default()), ..new }
    }

    fn idle() -> Idle {
        let idle = Idle::default();
        for now in [Moment(0), Moment(0) + IDLE_AFTER] {
            assert!(!idle.is_idle());
            idle.observe(&standby());
            idle.check(now);
        }
        assert!(idle.is_idle());
        idle
    }

    #[test]
    fn the_first_sign_of_work_or_of_a_fault_ends_the_idle_time() {
        let signs: [fn(&mut NodeStatus); 8] = [
            |it| it.server.as_mut().unwrap().flushed = Lsn(1),
            |it| it.server = None,
            |it| it.doing = Doing::Detached,
            |it| it.age_ms = 500,
            |it| it.disk_ms = Some(500),
            |it| it.symptoms.slow_answer_ms = Some(500),
            |it| it.hears = [(it.node, Hearing { silent_ms: Some(500), gone: false })].into(),
            |it| it.writer = Some(WriterStatus { serving: true, ..WriterStatus::default() }),
        ];
        for sign in signs {
            let (idle, mut status) = (idle(), standby());
            sign(&mut status);
            idle.observe(&status);
            idle.check(Moment(0) + 2 * IDLE_AFTER);
            assert!(!idle.is_idle(), "{status:?}");
        }
        assert!(IDLE_DELAY_MAX + SYMPTOMS_EVERY < IDLE_SUSPECT_MIN, "silence would count late");
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_pause_ends_with_the_idle_time() {
        let (idle, began) = (idle(), Instant::now());
        let second = Duration::from_secs(1);
        let pause = async {
            idle.pause(second / 10, second * 1_000_000).await;
            began.elapsed()
        };
        let activity = async {
            sleep(second).await;
            idle.interrupt();
        };
        assert_eq!(tokio::join!(pause, activity).0.as_secs(), 1);
    }
}
