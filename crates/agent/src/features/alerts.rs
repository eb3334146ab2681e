//! Alerts: the leader of consensus looks for problems, and records them in the replicated state.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_api::status::{AlertStatus, Stage};
use quorate_core::alert::{Alert, Condition, Key, Watch};
use quorate_core::finding::{Finding, for_heartbeat};
use quorate_core::findings::{Knowledge, findings};
use quorate_core::state::{State, WallMillis};
use quorate_core::status::{RefusedCopy, TlsFiles, Vitals, Wraparound};

use crate::features::alerts::no_leader::{Led, look_for_leader};
use crate::features::vitals::alter_system;
use crate::node::{Node, wall_millis};
use crate::shared::limits::ALERT_EVERY;

pub mod no_leader;

/// Conditions that have not lasted long enough to fire. Empty unless this node leads consensus.
#[derive(Debug, Default)]
pub struct Pending(Mutex<Vec<(Key, Condition)>>);

/// All alerts: firing, then silenced, then pending ones, each group with the most severe first.
pub fn told(node: &Node, state: &State) -> Vec<AlertStatus> {
    let (pending, at) = (node.pending.get(), wall_millis());
    let firing = state.alerts.firing.iter().cloned().chain(node.no_majority.get()).map(|alert| {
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
    pub fn get(&self) -> Vec<(Key, Condition)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Runs until the process ends.
pub async fn run(node: Arc<Node>) {
    let mut watch = Watch::default();
    let mut led = Led::default();
    let mut looked = alter_system::Looked::default();
    loop {
        look_for_leader(&node, &mut led);
        alter_system::look(&node, &mut looked);
        if node.parts.consensus.is_leader() {
            look(&node, &mut watch).await;
        } else {
            watch = Watch::default();
            node.pending.set(Vec::new());
        }
        quorate_tasks::tick(ALERT_EVERY).await;
    }
}

async fn look(node: &Node, watch: &mut Watch) {
    let at = wall_millis();
    let (because, breaches) = (node.coordinator_reason(), node.parts.health.breaches());
    let changes = node.with_view(|view| {
        let alerts = &view.state.alerts;
        let now = view.now;
        #[cfg(feature = "sabotage")]
        let now = crate::shared::sabotage::alert_clock(now);
        let leader = Some(view.me);
        let found =
            findings(Knowledge { view, at, leader, because: &because, breaches: &breaches });
        let found = watch.conditions(view, at, &found);
        let changes = watch.step(found, alerts, now, at);
        node.pending.set(watch.pending(alerts));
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

/// Facts about this host that its PostgreSQL does not report.
#[derive(Debug, Default)]
pub struct Host(Mutex<Vitals>);

impl Host {
    /// Stores when this node's certificate expires.
    pub fn set_certificate(&self, until: WallMillis) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).certificate_until = Some(until);
    }

    /// Stores when the certificate that applications see expires, and the effect of the node's files.
    pub fn set_front_certificate(&self, until: Option<WallMillis>, files: TlsFiles) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.front_until = until;
        known.tls = Some(files);
    }

    /// Stores the size of the host, and how many receivers this node's configuration has for
    /// alerts.
    pub fn set_machine(&self, processors: u32, memory: Option<u64>, receivers: u32) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.processors = Some(processors);
        known.memory = memory;
        known.receivers = Some(receivers);
    }

    /// Stores the host's load average, `None` if unknown.
    pub fn set_load(&self, average: Option<f64>) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let percent = |(load, cores): (f64, u32)| (100.0 * load / f64::from(cores)) as u32;
        known.load_percent = average.zip(known.processors).map(percent);
    }

    /// Stores whether a time service synchronizes the host's wall clock, `None` if unknown.
    pub fn set_synchronized(&self, synchronized: Option<bool>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).synchronized = synchronized;
    }

    /// Stores the parameters that `ALTER SYSTEM` has set here, `None` if unknown. Returns whether
    /// they changed.
    pub(crate) fn set_altered(&self, names: Option<Vec<String>>) -> bool {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let changed = known.altered != names;
        known.altered = names;
        changed
    }

    /// Stores how few transaction IDs are left, `None` if there are enough.
    pub(crate) fn set_wraparound(&self, found: Option<Wraparound>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).wraparound = found;
    }

    /// Stores the findings of this node's subsystems.
    pub fn set_findings(&self, findings: Vec<Finding>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).findings = findings;
    }

    /// These facts for the next heartbeat, with the current time.
    pub(crate) fn now(&self, node: &Node) -> Vitals {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(fault) = node.parts.consensus.status().fault {
            let me = node.parts.me;
            let sentence = format!("consensus has stopped on {me}: {fault}");
            let remedy = format!("Remove the cause, and restart Quorate on {me}");
            let finding = Finding::new("cluster", "consensus-stopped", sentence);
            known.findings.push(finding.about(me).critical().remedy(remedy));
        }
        known.findings = for_heartbeat(known.findings);
        let breaches: BTreeSet<_> =
            node.parts.health.breaches().into_iter().map(|b| b.invariant).collect();
        let refused = node.parts.links.disks().refused().into_iter().map(|(node, copy)| {
            RefusedCopy { node, at: copy.at.to_string(), accepted_at: copy.accepted_at.to_string() }
        });
        let failing = node.parts.database.as_ref().map(|d| d.admin.failing_statements());
        let fitness = node.parts.database.as_ref().map(|it| node.fitness.report(it));
        let fitness = fitness.unwrap_or_default();
        Vitals {
            wall: Some(wall_millis()),
            breaches,
            missing_libraries: fitness.missing_libraries(),
            fitness,
            host: node.parts.database.as_ref().and_then(|database| database.host),
            refused_copies: refused.collect(),
            failing_statements: failing.unwrap_or_default(),
            ..known
        }
    }
}
