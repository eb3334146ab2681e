//! Decides which receivers get which messages now.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_core::Moment;
use quorate_core::alert::{Alert, Alerts, Key};
use quorate_core::state::WallMillis;

use super::{AGAIN_WITHIN, Format, Message, Origin, Receiver};

/// When each alert began, by this node's monotonic clock: other nodes' wall clocks may be wrong.
#[derive(Debug, Default)]
pub(super) struct Seen {
    looked: bool,
    first: BTreeMap<Key, (WallMillis, Moment)>,
}

impl Seen {
    /// Records the alerts that fire now.
    pub(super) fn look<'a>(
        &mut self,
        firing: impl Iterator<Item = &'a Alert> + Clone,
        from: &Origin<'_>,
    ) {
        self.first.retain(|key, _| firing.clone().any(|alert| alert.key == *key));
        for alert in firing {
            // For alerts that fired before this process started, only the wall clock's time is
            // known.
            let age = match self.looked {
                true => Duration::ZERO,
                false => Duration::from_millis(from.at.saturating_sub(alert.since)),
            };
            let begun = self.first.entry(alert.key.clone()).or_insert((0, from.now));
            if begun.0 != alert.since {
                *begun = (alert.since, from.now - age);
            }
        }
        self.looked = true;
    }

    fn age(&self, alert: &Alert, now: Moment) -> Duration {
        self.first.get(&alert.key).map_or(Duration::ZERO, |(_, begun)| now.since(*begun))
    }
}

/// The messages sent so far, which determine the next ones.
#[derive(Debug, Default)]
pub(super) struct Dispatcher {
    begun: bool,
    /// Alerts that began before this moment are the former coordinator's to send.
    relieved: Option<Moment>,
    /// The last message for each receiver and alert.
    told: BTreeMap<(usize, Key), LastMessage>,
}

/// The last message about an alert to a receiver.
#[derive(Debug)]
struct LastMessage {
    alert: Alert,
    /// When the message was sent.
    last: Moment,
    /// Whether the alert was missing at the last check.
    missed: bool,
}

impl Dispatcher {
    /// Begins when this node becomes the coordinator. `relieved` is that moment if the former
    /// coordinator still runs and sends its own messages.
    pub(super) fn after(relieved: Option<Moment>) -> Self {
        Self { relieved, ..Self::default() }
    }

    /// The messages to send now, each with the index of its receiver.
    pub(super) fn look(
        &mut self,
        from: &Origin<'_>,
        alerts: &Alerts,
        receivers: &[Receiver],
        seen: &Seen,
    ) -> VecDeque<(usize, Message)> {
        let now = from.now;
        let message = |alert: &Alert, resolved, again| Message {
            resolved,
            again,
            alert: alert.clone(),
            cluster: from.cluster.to_owned(),
            cluster_name: from.cluster_name.clone(),
            by: from.me,
            at: from.at,
        };
        let mut out = VecDeque::new();
        for (to, receiver) in receivers.iter().enumerate() {
            for alert in &alerts.firing {
                let silenced = alerts.silenced(&alert.key, from.at).is_some();
                if alert.severity < receiver.least || silenced {
                    continue;
                }
                let slot = (to, alert.key.clone());
                let known = self.told.get(&slot);
                let due = match known {
                    Some(told) if told.alert.since != alert.since => true,
                    Some(told) => {
                        let repeat = receiver.repeat(alert.key.rule);
                        repeat.is_some_and(|after| now.since(told.last) >= after)
                    }
                    None if self.begun => true,
                    // At the first check: send only alerts that the former coordinator did not
                    // send.
                    None => {
                        let age = seen.age(alert, now);
                        let is_ours = self.relieved.is_none_or(|since| age <= now.since(since));
                        is_ours && age < AGAIN_WITHIN
                    }
                };
                let another = known.filter(|told| told.alert.severity != alert.severity);
                if let Some(told) = another.filter(|_| receiver.format == Format::Alertmanager) {
                    // Alertmanager identifies alerts also by severity: end the alert with the old
                    // one.
                    out.push_back((to, message(&told.alert, true, false)));
                }
                if due {
                    let again = known.is_some_and(|told| told.alert.since == alert.since);
                    out.push_back((to, message(alert, false, again)));
                }
                if due || known.is_none() {
                    self.told.insert(
                        slot,
                        LastMessage { alert: alert.clone(), last: now, missed: false },
                    );
                }
            }
        }
        self.told.retain(|(to, key), told| {
            if alerts.get(key).is_some() {
                told.missed = false;
                return true;
            }
            // An alert that gets worse ends and fires again, and may be missing in between. So an
            // alert has ended only if it is missing twice.
            if told.missed && receivers.get(*to).is_some_and(|r| r.gets_end(key.rule)) {
                out.push_back((*to, message(&told.alert, true, false)));
            }
            !std::mem::replace(&mut told.missed, true)
        });
        self.begun = true;
        out
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::NodeId;
    use quorate_core::alert::{Rule, Severity, Silence};

    use super::super::ALERTMANAGER_REPEAT;
    use super::*;

    fn alert(subject: &str, severity: Severity, since: WallMillis) -> Alert {
        let key = Key { rule: Rule::NodeDown, subject: subject.to_owned() };
        Alert { key, severity, since, sentence: "gone".to_owned() }
    }

    fn receiver(text: &str) -> Receiver {
        toml::from_str(text).unwrap()
    }

    /// A node that sends messages.
    #[derive(Default)]
    struct Node {
        teller: Dispatcher,
        seen: Seen,
        /// Error of its wall clock.
        ahead: WallMillis,
    }

    impl Node {
        fn look(&mut self, alerts: &Alerts, receivers: &[Receiver], at: WallMillis) -> Vec<String> {
            let now = Moment(at * 1_000_000);
            let me = NodeId::new("n2").unwrap();
            let from = Origin { cluster: "c", cluster_name: None, me, at: at + self.ahead, now };
            self.seen.look(alerts.firing.iter(), &from);
            let told = self.teller.look(&from, alerts, receivers, &self.seen);
            let word = |m: &Message| if m.resolved { "over" } else { "fires" };
            told.iter().map(|(to, m)| format!("{to} {} {}", word(m), m.alert.key.subject)).collect()
        }
    }

    const MINUTE: WallMillis = 60_000;

    #[test]
    fn each_receiver_gets_one_message_at_the_start_and_one_at_the_end() {
        let receivers = [
            receiver("name = \"all\"\nurl = \"http://x/\"\nleast = \"info\"\nrepeat_minutes = 60"),
            receiver("name = \"pager\"\ncommand = [\"page\"]\nleast = \"critical\""),
        ];
        let mut alerts = Alerts::default();
        let at = 100 * MINUTE;
        // This node has just become the coordinator: the former one has sent the old alert.
        alerts.firing.push(alert("old", Severity::Critical, at - 2 * MINUTE));
        alerts.firing.push(alert("new", Severity::Warning, at - 1));
        let mut node = Node::default();
        assert_eq!(node.look(&alerts, &receivers, at), ["0 fires new"]);
        assert!(node.look(&alerts, &receivers, at + 1).is_empty());
        alerts.firing.push(alert("later", Severity::Critical, at + 5));
        let told = node.look(&alerts, &receivers, at + 10);
        assert_eq!(told, ["0 fires later", "1 fires later"]);
        // After an hour the alerts are repeated.
        let told = node.look(&alerts, &receivers, at + 60 * MINUTE);
        assert_eq!(told, ["0 fires old", "0 fires new"]);
        // The end goes only to receivers of the first message.
        alerts.firing.retain(|a| a.key.subject == "later");
        assert_eq!(node.look(&alerts, &receivers, at + 61 * MINUTE), ["0 fires later"]);
        let mut told = node.look(&alerts, &receivers, at + 61 * MINUTE + 1);
        told.sort();
        assert_eq!(told, ["0 over new", "0 over old", "1 over old"]);
        assert!(node.look(&alerts, &receivers, at + 62 * MINUTE).is_empty());
    }

    #[test]
    fn a_failover_is_not_repeated() {
        let receivers = [
            receiver(
                "name = \"team\"\nurl = \"http://x/\"\nformat = \"slack\"\nrepeat_minutes = 1",
            ),
            receiver("name = \"program\"\ncommand = [\"x\"]\nrepeat_minutes = 1"),
        ];
        let (mut alerts, mut node) = (Alerts::default(), Node::default());
        assert!(node.look(&alerts, &receivers, 0).is_empty());
        let definition = Rule::FailoverHappened.definition();
        for term in [7, 8] {
            let mut alert = alert(&format!("term {term}"), definition.severity, term);
            alert.key.rule = Rule::FailoverHappened;
            alerts.firing.push(alert);
            let told = node.look(&alerts, &receivers, term);
            assert_eq!(told, [format!("0 fires term {term}"), format!("1 fires term {term}")]);
        }
        assert!(node.look(&alerts, &receivers, 14 * MINUTE).is_empty(), "once");
        alerts.firing.clear();
        node.look(&alerts, &receivers, 15 * MINUTE);
        // Programs may wait for the end of each alert.
        assert_eq!(node.look(&alerts, &receivers, 16 * MINUTE), ["1 over term 7", "1 over term 8"]);
    }

    #[test]
    fn a_new_coordinator_with_a_wrong_clock_repeats_recent_alerts() {
        let receivers = [receiver("name = \"all\"\nurl = \"http://x/\"")];
        let at = 100 * MINUTE;
        for ahead in [0, 30 * MINUTE] {
            let mut alerts = Alerts::default();
            let mut node = Node { ahead, ..Node::default() };
            node.look(&alerts, &receivers, at);
            alerts.firing.push(alert("early", Severity::Warning, at + 1));
            node.look(&alerts, &receivers, at + 1);
            alerts.firing.push(alert("late", Severity::Warning, at + 2 * MINUTE));
            // The former coordinator is lost.
            node.teller = Dispatcher::after(None);
            let told = node.look(&alerts, &receivers, at + 2 * MINUTE + 5);
            assert_eq!(told, ["0 fires late"], "{ahead}");
            // A former coordinator that still runs sends its alerts itself.
            let moment = |at: WallMillis| Some(Moment(at * 1_000_000));
            node.teller = Dispatcher::after(moment(at + 2 * MINUTE + 6));
            assert!(node.look(&alerts, &receivers, at + 2 * MINUTE + 6).is_empty());
            alerts.firing.push(alert("new", Severity::Warning, at + 2 * MINUTE + 7));
            assert_eq!(node.look(&alerts, &receivers, at + 2 * MINUTE + 7), ["0 fires new"]);
            // Alerts that begin after the change belong to the new coordinator, even before its
            // first check.
            node.teller = Dispatcher::after(moment(at + 2 * MINUTE + 8));
            alerts.firing.push(alert("first", Severity::Warning, at + 2 * MINUTE + 9));
            assert_eq!(node.look(&alerts, &receivers, at + 2 * MINUTE + 9), ["0 fires first"]);
        }
    }

    #[test]
    fn repeats_continue_when_the_clock_is_set_back() {
        let format = "name = \"am\"\nurl = \"http://x/\"\nformat = \"alertmanager\"";
        let receivers = [receiver(format)];
        let (mut alerts, mut node) = (Alerts::default(), Node::default());
        node.ahead = 60 * MINUTE;
        alerts.firing.push(alert("n3", Severity::Warning, 60 * MINUTE));
        assert_eq!(node.look(&alerts, &receivers, 1), ["0 fires n3"]);
        node.ahead = 0;
        assert_eq!(node.look(&alerts, &receivers, 1 + MINUTE), ["0 fires n3"]);
    }

    #[test]
    fn an_alert_that_gets_worse_has_not_ended() {
        let receivers = [
            receiver("name = \"team\"\nurl = \"http://x/\""),
            receiver("name = \"am\"\nurl = \"http://x/\"\nformat = \"alertmanager\""),
        ];
        let (mut alerts, mut node) = (Alerts::default(), Node::default());
        alerts.firing.push(alert("disk", Severity::Warning, 100));
        assert_eq!(node.look(&alerts, &receivers, 200), ["0 fires disk", "1 fires disk"]);
        let before = std::mem::take(&mut alerts.firing);
        assert!(node.look(&alerts, &receivers, 300).is_empty(), "it is about to fire anew");
        alerts.firing.push(alert("disk", Severity::Critical, 301));
        // For Alertmanager it is a different alert.
        let told = node.look(&alerts, &receivers, 400);
        assert_eq!(told, ["0 fires disk", "1 over disk", "1 fires disk"]);
        alerts.firing = before;
        alerts.firing[0].since = 500;
        node.look(&alerts, &receivers, 600);
        // Alertmanager ends alerts that are not repeated.
        let again = 600 + ALERTMANAGER_REPEAT.as_millis() as WallMillis;
        assert_eq!(node.look(&alerts, &receivers, again), ["1 fires disk"]);
    }

    #[test]
    fn silenced_alerts_are_not_sent() {
        let receivers = [receiver("name = \"all\"\nurl = \"http://x/\"")];
        let mut alerts = Alerts::default();
        alerts.firing.push(alert("n3", Severity::Warning, 100));
        let silence =
            Silence { rule: None, subject: None, until: 1000, because: "test".to_owned() };
        alerts.silences.push(silence);
        let mut node = Node::default();
        assert!(node.look(&alerts, &receivers, 200).is_empty());
        assert_eq!(node.look(&alerts, &receivers, 1000), ["0 fires n3"]);
    }
}
