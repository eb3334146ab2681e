//! Alerts: the leader of consensus looks for problems, and records them in the replicated state.

use std::sync::{Arc, Mutex, PoisonError};

use quorate_api::status::{AlertStatus, Stage};
use quorate_core::alert::{Alert, Condition, Key, Watch};
use quorate_core::findings::{Knowledge, findings};
use quorate_core::state::State;

use crate::features::alerts::no_leader::{Led, NoMajorityAlert, look_for_leader};
use crate::features::vitals::{Host, alter_system};
use crate::node::{Node, wall_millis};
use crate::shared::limits::ALERT_EVERY;

pub mod no_leader;

/// The alerts that only this node knows.
pub struct Alerts {
    node: Arc<Node>,
    host: Arc<Host>,
    pending: Pending,
    /// The alert `no-majority` of this node.
    pub no_majority: NoMajorityAlert,
}

impl Alerts {
    pub(crate) fn new(node: &Arc<Node>, host: &Arc<Host>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            host: Arc::clone(host),
            pending: Pending::default(),
            no_majority: NoMajorityAlert::read(node.parts.told.clone()),
        })
    }
}

/// Conditions that have not lasted long enough to fire. Empty unless this node leads consensus.
#[derive(Debug, Default)]
struct Pending(Mutex<Vec<(Key, Condition)>>);

/// All alerts: firing, then silenced, then pending ones, each group with the most severe first.
pub fn told(alerts: &Alerts, state: &State) -> Vec<AlertStatus> {
    let (pending, at) = (alerts.pending.get(), wall_millis());
    let firing = state.alerts.firing.iter().cloned().chain(alerts.no_majority.get()).map(|alert| {
        let silence = state.alerts.silenced(&alert.key, at).cloned();
        let stage = if silence.is_some() { Stage::Silenced } else { Stage::Firing };
        AlertStatus { stage, alert, silence }
    });
    let pending = pending.into_iter().map(|(key, condition)| {
        let Condition { severity, sentence } = condition;
        let alert = Alert { key, severity, since: at, sentence };
        AlertStatus { stage: Stage::Pending, alert, silence: None }
    });
    let mut told: Vec<AlertStatus> = firing.chain(pending).collect();
    told.sort_by(|a, b| {
        let rank = |t: &AlertStatus| (t.stage, std::cmp::Reverse(t.alert.severity), t.alert.since);
        rank(a).cmp(&rank(b)).then_with(|| a.alert.key.cmp(&b.alert.key))
    });
    told
}

impl Pending {
    fn set(&self, pending: Vec<(Key, Condition)>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = pending;
    }

    /// The pending conditions.
    fn get(&self) -> Vec<(Key, Condition)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Runs until the process ends.
pub async fn run(alerts: Arc<Alerts>) {
    let mut watch = Watch::default();
    let mut led = Led::default();
    let mut looked = alter_system::Looked::default();
    loop {
        look_for_leader(&alerts, &mut led);
        alter_system::look(&alerts.host, &mut looked);
        if alerts.node.parts.consensus.is_leader() {
            look(&alerts, &mut watch).await;
        } else {
            watch = Watch::default();
            alerts.pending.set(Vec::new());
        }
        quorate_tasks::tick(ALERT_EVERY).await;
    }
}

async fn look(alerts: &Alerts, watch: &mut Watch) {
    let node = &alerts.node;
    let at = wall_millis();
    let (because, breaches) = (node.coordinator_reason(), node.parts.health.breaches());
    let changes = node.with_view(|view| {
        let recorded = &view.state.alerts;
        let now = view.now;
        #[cfg(feature = "sabotage")]
        let now = crate::shared::sabotage::alert_clock(now);
        let leader = Some(view.me);
        let found =
            findings(Knowledge { view, at, leader, because: &because, breaches: &breaches });
        let found = watch.conditions(view, at, &found);
        let changes = watch.step(found, recorded, now, at);
        alerts.pending.set(watch.pending(recorded));
        changes
    });
    for change in changes {
        // The next check finds the same problems again.
        if let Err(e) = node.propose(change).await {
            tracing::warn!(error = %e, "cannot record an alert, trying again");
            return;
        }
    }
}
