//! Sends alerts to the receivers in `quorate.toml`, by HTTP or with a command.
//!
//! The coordinator sends the messages. Only the alert `no-majority` comes from each node that has
//! no coordinator. Every receiver gets at least one message when an alert fires and one when it
//! ends: a new coordinator repeats the messages of the last minute, because the lost one may not
//! have sent them.

mod date;
mod due;
mod payload;
mod send;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use due::{Dispatcher, Seen};
use quorate_agent::Node;
use quorate_agent::features::alerts;
use quorate_agent::node::wall_millis;
use quorate_agent::shared::background::{Background, Task};
use quorate_core::alert::{Alert, Alerts, Rule, Severity};
use quorate_core::limits::WORD_FRESH;
use quorate_core::state::WallMillis;
use quorate_core::{Moment, NodeId};
use quorate_link::clock;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::web::outbound::Address;

/// Pause between two checks for new messages.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// A new coordinator repeats alerts that began within this time before the former one was lost.
const AGAIN_WITHIN: Duration = Duration::from_secs(60);
/// Most messages that wait for one receiver. Further messages are dropped, with an error in the
/// log.
const WAITING_MAX: usize = 200;
/// Attempts to send one message.
const TRIES_MAX: u32 = 8;
/// Pause before the second attempt. Each further pause is twice as long.
const RETRY_FIRST: Duration = Duration::from_secs(1);
/// Longest pause between attempts.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Default of `repeat_minutes`.
const REPEAT_MINUTES: u64 = 240;
/// Pause between repeats to Alertmanager. It ends alerts that are not repeated, and decides itself
/// how often people get a message.
const ALERTMANAGER_REPEAT: Duration = Duration::from_secs(60);

/// The format of messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Format {
    /// Quorate's own JSON: the alert with its cluster and runbook.
    #[default]
    Quorate,
    /// `{"text": …}`: Slack, Mattermost, Rocket.Chat, Google Chat.
    Slack,
    /// Prometheus' Alertmanager (`/api/v2/alerts`).
    Alertmanager,
    /// PagerDuty's Events API v2.
    Pagerduty,
}

/// A receiver of alerts: `[[notify]]` in `quorate.toml`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Receiver {
    /// Name of the receiver in Quorate's log.
    pub name: String,
    /// Address for an HTTP POST: `http://` or `https://`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Program and arguments to run for each message, without a shell. Standard input has the
    /// message.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Format of the messages.
    #[serde(default)]
    pub format: Format,
    /// PagerDuty's routing key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Token, sent as `Authorization: Bearer …`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// CA file for the receiver's certificate, PEM. Unset: the operating system's CAs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// Address of the web page, for links to runbooks. Unset: messages name the command that prints
    /// the runbook.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<String>,
    /// Lowest severity to send.
    #[serde(default)]
    pub least: Severity,
    /// Minutes between repeats while an alert fires; 0 means no repeats.
    #[serde(default = "repeat_minutes")]
    pub repeat_minutes: u64,
}

fn repeat_minutes() -> u64 {
    REPEAT_MINUTES
}

impl Receiver {
    /// Time between repeats of a firing alert. `None` means no repeats.
    fn repeat(&self, rule: Rule) -> Option<Duration> {
        match (self.format, self.repeat_minutes) {
            (Format::Alertmanager, _) => Some(ALERTMANAGER_REPEAT),
            (_, 0) => None,
            (_, minutes) if !rule.is_event() => {
                Some(Duration::from_secs(minutes.saturating_mul(60)))
            }
            (_, _) => None,
        }
    }

    /// Whether the receiver gets a message when an alert ends. For single events such as a failover
    /// the end is no news for people (`slack`), but programs may wait for it.
    fn gets_end(&self, rule: Rule) -> bool {
        !rule.is_event() || self.format != Format::Slack
    }

    /// Checks the settings, without sending a message.
    ///
    /// # Errors
    /// The first mistake.
    pub fn check(&self) -> Result<()> {
        let of = || format!("[[notify]] {:?}", self.name);
        match (&self.url, self.command.is_empty()) {
            (Some(_), false) => bail!("{}: give url or command, not both", of()),
            (None, true) => bail!("{}: give url or command", of()),
            (Some(url), true) => {
                Address::parse(url).with_context(of)?;
            }
            (None, false) => {}
        }
        if let Some(page) = &self.page {
            page_address(page).with_context(|| format!("{}: page", of()))?;
        }
        if self.format == Format::Pagerduty && self.key.is_none() {
            bail!("{}: format \"pagerduty\" needs a routing key: set key", of());
        }
        Ok(())
    }

    /// Checks that this host can deliver messages, without sending one. Only a starting node checks
    /// this, so that a missing file does not block other commands.
    ///
    /// # Errors
    /// The first mistake.
    pub fn check_host(&self) -> Result<()> {
        send::check_host(self)
            .with_context(|| format!("in quorate.toml: [[notify]] {:?}", self.name))
    }
}

/// Checks the address of the web page.
///
/// # Errors
/// When this is no `http://` or `https://` address.
pub fn page_address(url: &str) -> Result<String> {
    Address::parse(url)?;
    Ok(url.to_owned())
}

/// A message to one receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// Whether the alert has ended.
    pub resolved: bool,
    /// Whether this repeats an earlier message.
    pub again: bool,
    /// The alert.
    pub alert: Alert,
    /// ID of the cluster.
    pub cluster: String,
    /// Its name. That can change while an alert fires, so it identifies nothing.
    pub cluster_name: Option<String>,
    /// The node that sends the message.
    pub by: NodeId,
    /// Time of the message.
    pub at: WallMillis,
}

/// The sender of messages, and the time.
#[derive(Debug)]
struct Origin<'a> {
    cluster: &'a str,
    cluster_name: Option<String>,
    me: NodeId,
    /// The wall clock, only for the text of messages: it may be wrong, and may jump.
    at: WallMillis,
    /// The monotonic clock, for decisions.
    now: Moment,
}

/// Sends alerts until the process ends.
pub(crate) async fn run(node: Arc<Node>, local: Arc<alerts::Alerts>, receivers: Vec<Receiver>) {
    let mut queues: Vec<tokio::sync::mpsc::Sender<Message>> = Vec::new();
    for receiver in &receivers {
        let (tx, rx) = tokio::sync::mpsc::channel(WAITING_MAX);
        quorate_tasks::spawn("receiver", serve(receiver.clone(), rx, Arc::clone(&node.background)));
        queues.push(tx);
    }
    let mut dispatcher = None::<Dispatcher>;
    // Each node reports by itself that it has no coordinator.
    let mut alone = Dispatcher::default();
    let mut seen = Seen::default();
    let (mut led, mut last_leader) = (false, None::<NodeId>);
    // When this node became the coordinator, and which node was it before.
    let mut turn = (clock::now(), None::<NodeId>);
    loop {
        let state = node.parts.consensus.state();
        let (me, at, now) = (node.parts.me, wall_millis(), clock::now());
        let cluster_name = state.document().name.clone();
        let from = Origin { cluster: &state.cluster_id, cluster_name, me, at, now };
        let own = Alerts {
            firing: local.no_majority.get().into_iter().collect(),
            silences: state.alerts.silences.clone(),
        };
        seen.look(state.alerts.firing.iter().chain(&own.firing), &from);
        let mut told = alone.look(&from, &own, &receivers, &seen);
        let leader = node.parts.consensus.status().leader;
        let leads = leader == Some(me);
        if leads && !led && last_leader != Some(me) {
            (dispatcher, turn) = (None, (now, last_leader));
        }
        if leads || led {
            if dispatcher.is_none() {
                let (since, before) = turn;
                let former_runs = former_runs(
                    before.and_then(|leader| last_heartbeat(&node, leader)),
                    since,
                    now,
                );
                // If this node has already lost its role, the next coordinator leaves it the older
                // alerts.
                let former_runs = former_runs.or((!leads).then_some(false));
                dispatcher =
                    former_runs.map(|former_runs| Dispatcher::after(former_runs.then_some(since)));
            }
            if let Some(dispatcher) = &mut dispatcher {
                told.extend(dispatcher.look(&from, &state.alerts, &receivers, &seen));
            }
        }
        led = leads;
        last_leader = leader.or(last_leader);
        for (to, message) in told {
            if queues[to].try_send(message).is_err() {
                let name = &receivers[to].name;
                tracing::error!(
                    name,
                    "dropped an alert's message: too many messages wait for this receiver"
                );
            }
        }
        quorate_tasks::tick(LOOK_EVERY).await;
    }
}

/// Time of another node's last heartbeat. `None` if its process has ended.
fn last_heartbeat(node: &Node, other: NodeId) -> Option<Moment> {
    let peers = node.parts.health.peers();
    peers.get(&other).filter(|peer| !peer.gone).and_then(|peer| peer.heard)
}

/// Whether the former coordinator still runs, and so sends its own messages. `None` means not known
/// yet. A lost coordinator is replaced within a second of its last heartbeat, so only a heartbeat
/// after `since` proves that it runs.
fn former_runs(last_heartbeat: Option<Moment>, since: Moment, now: Moment) -> Option<bool> {
    match last_heartbeat {
        Some(last_heartbeat) if last_heartbeat > since => Some(true),
        Some(_) if now.since(since) < WORD_FRESH => None,
        Some(_) | None => Some(false),
    }
}

/// Sends the messages of one receiver, one after the other.
async fn serve(
    receiver: Receiver,
    mut inbox: tokio::sync::mpsc::Receiver<Message>,
    background: Arc<Background>,
) {
    let task = Task::Receiver(receiver.name.clone());
    while let Some(message) = inbox.recv().await {
        let begun = Instant::now();
        let mut pause = RETRY_FIRST;
        for attempt in 1..=TRIES_MAX {
            let name = &receiver.name;
            match send::send(&receiver, &message).await {
                Ok(()) => {
                    background.rest(&task);
                    let (alert, took) = (&message.alert.key, begun.elapsed().as_millis());
                    match message.again {
                        true => tracing::debug!(name, %alert, took, "repeated an alert"),
                        false => tracing::info!(name, %alert, took, "sent an alert"),
                    }
                    break;
                }
                Err(error) if attempt < TRIES_MAX => {
                    tracing::warn!(name, attempt, "cannot send an alert, trying again: {error:#}");
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(RETRY_MAX);
                }
                Err(error) => {
                    background.fail(task.clone(), format!("{error:#}"));
                    let alert = &message.alert.key;
                    tracing::error!(name, %alert, "this receiver did not get an alert: {error:#}");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receiver(text: &str) -> Receiver {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn a_heartbeat_before_the_change_does_not_prove_that_a_coordinator_runs() {
        let at = |ms: u64| Moment(ms * 1_000_000);
        assert_eq!(former_runs(Some(at(4_700)), at(5_000), at(5_000)), None);
        assert_eq!(former_runs(Some(at(5_200)), at(5_000), at(5_250)), Some(true));
        assert_eq!(former_runs(Some(at(4_700)), at(5_000), at(6_000)), Some(false));
        assert_eq!(former_runs(None, at(5_000), at(5_000)), Some(false), "its process has ended");
    }

    #[test]
    fn wrong_receivers_are_rejected() {
        for (text, why) in [
            ("name = \"a\"", "give url or command"),
            ("name = \"a\"\nurl = \"http://x/\"\ncommand = [\"y\"]", "not both"),
            ("name = \"a\"\nurl = \"ftp://x/\"", "http"),
            ("name = \"a\"\nurl = \"http://x/\"\npage = \"db:6434\"", "page: "),
            ("name = \"a\"\nurl = \"http://x/\"\nformat = \"pagerduty\"", "routing key"),
        ] {
            let error = format!("{:#}", receiver(text).check().unwrap_err());
            assert!(error.contains(why), "{text}: {error}");
        }
        assert!(receiver("name = \"a\"\nurl = \"https://x:444/y?z=1\"").check().is_ok());
    }

    #[test]
    fn receivers_that_cannot_work_on_this_host_are_rejected() {
        let check = |text| receiver(&format!("name = 'a'\n{text}")).check_host();
        for (text, why) in [
            ("url = 'http://x/'\ntoken = \"secret\\n\"", "line break"),
            ("command = ['/nonexistent/on-alert']", "cannot run"),
            ("command = ['/etc/passwd']", "cannot run"),
            ("url = 'https://x/'\nca = '/nonexistent/ca.pem'", "cannot read"),
            ("url = 'https://x/'\nca = '/dev/null'", "no CA certificate"),
        ] {
            let error = format!("{:#}", check(text).unwrap_err());
            assert!(error.contains(why) && !error.contains("secret"), "{text}: {error}");
        }
        assert!(check("command = ['sh']").is_ok());
    }
}
