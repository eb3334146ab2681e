//! The alert `no-majority`. Each node raises it by itself, as it has no leader that could.
//!
//! Other alerts are part of the replicated state, and survive any node. This one is in a local file
//! while it fires. After a restart, the node therefore still reports that it ended, and the next
//! one counts as new.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_core::Moment;
use quorate_core::alert::{Alert, Key, Rule};
use quorate_core::finding::Finding;
use quorate_core::findings::{coordinated_peer, no_majority};
use quorate_link::clock;

use super::Alerts;
use crate::node::wall_millis;
use crate::shared::durable_file;

/// The alert `no-majority` of this node.
#[derive(Debug)]
pub struct NoMajorityAlert {
    /// Set while it fires.
    alert: Mutex<Option<Alert>>,
    /// Locked during each write, so that the newest state is written last.
    file: Mutex<PathBuf>,
}

impl NoMajorityAlert {
    /// Reads the file. A missing or damaged one means that the alert did not fire.
    pub(crate) fn read(path: PathBuf) -> Self {
        let saved = fs::read(&path).ok().and_then(|saved| serde_json::from_slice(&saved).ok());
        Self { alert: Mutex::new(saved), file: Mutex::new(path) }
    }

    fn set(&self, alert: Option<Alert>) {
        *self.alert.lock().unwrap_or_else(PoisonError::into_inner) = alert;
    }

    /// The alert, while it fires.
    pub fn get(&self) -> Option<Alert> {
        self.alert.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn save(&self) {
        let file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        let saved = match self.get() {
            Some(alert) => serde_json::to_vec(&alert)
                .map_err(Into::into)
                .and_then(|alert| durable_file::replace(&file, &alert)),
            None => fs::remove_file(&*file),
        };
        if let Err(e) = saved {
            tracing::warn!(error = %e, "cannot save the alert no-majority: {}", file.display());
        }
    }
}

/// Whether this node knows a leader, and since when that has been so.
#[derive(Debug, Default)]
pub(crate) struct Led(Option<(bool, Moment)>);

impl Led {
    /// Returns `Some(true)` when the alert begins to fire, and `Some(false)` when it ends.
    fn look(&mut self, led: bool, fires: bool, now: Moment) -> Option<bool> {
        let since = match self.0 {
            Some((was, since)) if was == led => since,
            Some(_) | None => now,
        };
        self.0 = Some((led, since));
        let rule = Rule::NoMajority.definition();
        match (led, fires) {
            (false, false) => (now.since(since) >= rule.hold).then_some(true),
            (true, true) => (now.since(since) >= rule.resolve).then_some(false),
            (true, false) | (false, true) => None,
        }
    }
}

/// Raises the alert when a leader has been missing for long, and ends it when there is one again.
pub(crate) fn look_for_leader(alerts: &Arc<Alerts>, led: &mut Led) {
    let me = alerts.node.parts.me;
    let state = alerts.node.parts.consensus.state();
    // A node that has left, or has not joined yet, needs no leader.
    let is_member = !state.cluster_id.is_empty() && state.nodes.contains_key(&me);
    // If another node knows a leader, the voters have a majority, and the leader sends the alerts.
    let is_led = !is_member
        || alerts.node.parts.consensus.leader().borrow().is_some()
        || alerts.node.with_view(coordinated_peer).is_some();
    let alert = match led.look(is_led, alerts.no_majority.get().is_some(), clock::now()) {
        None => return,
        Some(false) => None,
        Some(true) => {
            let Finding { severity, sentence, .. } = alerts.node.with_view(no_majority);
            tracing::error!("{sentence}");
            let key = Key { rule: Rule::NoMajority, subject: me.to_string() };
            Some(Alert { key, severity, since: wall_millis(), sentence })
        }
    };
    alerts.no_majority.set(alert);
    let alerts = Arc::clone(alerts);
    tokio::task::spawn_blocking(move || alerts.no_majority.save());
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_core::alert::Severity;

    use super::*;

    #[test]
    fn a_leader_that_comes_and_goes_is_one_alert() {
        let (mut led, mut fires) = (Led::default(), false);
        let mut changes = Vec::new();
        let at = |second| Moment::default() + Duration::from_secs(second);
        // There for 2 s of every 15 s, from the 60th second on for good.
        for second in 0..80 {
            let there = second >= 60 || second % 15 < 2;
            if let Some(now) = led.look(there, fires, at(second)) {
                fires = now;
                changes.push((second, now));
            }
        }
        assert_eq!(changes, [(12, true), (65, false)]);
    }

    #[test]
    fn the_alert_survives_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("no-majority");
        let alone = NoMajorityAlert::read(path.clone());
        assert_eq!(alone.get(), None);
        let key = Key { rule: Rule::NoMajority, subject: "n1".to_owned() };
        let sentence = "n1 cannot reach n2 and n3".to_owned();
        let alert = Alert { key, severity: Severity::Critical, since: 7, sentence };
        alone.set(Some(alert.clone()));
        alone.save();
        let next = NoMajorityAlert::read(path.clone());
        assert_eq!(next.get(), Some(alert));
        next.set(None);
        next.save();
        assert_eq!(NoMajorityAlert::read(path).get(), None);
    }
}
