//! Watches the cluster's terms and findings, and kills its writers.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::Deserialize;

use super::side::{ADMIN, APP, Side, run};
use super::verdict::{Day, Death};
use crate::status::{self, Status};
use crate::wire::Session;
use crate::{Cluster, limits};

/// Interval between two looks at the status. A term only grows, so no look can miss an election.
pub(super) const LOOK: Duration = Duration::from_millis(500);
/// How long a successor may take. It may first have to replay the chores' WAL on a busy host.
const SUCCESSION: Duration = Duration::from_secs(60);
/// Findings for which no chore and no death gives a cause.
const FALSE_ALARMS: [&str; 5] =
    ["gateway-full", "gateway-paused", "sequence-ends", "task-failing", "transaction-old"];

#[derive(Deserialize)]
struct Findings {
    #[serde(default)]
    findings: Vec<Finding>,
}

#[derive(Deserialize)]
struct Finding {
    id: String,
    subject: String,
    sentence: String,
}

pub(super) struct Writers<'a> {
    cluster: &'a mut Cluster,
    side: &'a Side,
    term: u64,
    /// The IDs and subjects of the findings at the last look.
    findings: BTreeSet<(String, String)>,
    false_alarm: Option<String>,
    /// Has the terms and deaths so far.
    pub day: Day,
}

impl<'a> Writers<'a> {
    pub(super) fn watch(cluster: &'a mut Cluster, side: &'a Side) -> Result<Self> {
        let status = cluster.wait_healthy()?;
        side.state().writer = status.writer.unwrap_or_default();
        let (findings, false_alarm) = Default::default();
        Ok(Self { cluster, side, term: status.term, findings, false_alarm, day: Day::default() })
    }

    /// Asks one node for the status, and records a new term.
    pub(super) fn look(&mut self) -> Option<Status> {
        let node = self.cluster.node(self.side.entrance(0).0).ok()?;
        let page = status::get_within(node.web(), "/api/status", limits::PAGE).ok()?;
        let status: Status = serde_json::from_str(&page).ok()?;
        self.note_findings(serde_json::from_str(&page).ok()?);
        if status.term > self.term {
            self.term = status.term;
            self.day.terms.push((self.side.began.elapsed(), status.term));
            self.side.note(&format!("term {}: {}", status.term, status.because.sentence));
        }
        if let Some(writer) = status.serving() {
            writer.clone_into(&mut self.side.state().writer);
        }
        Some(status)
    }

    fn note_findings(&mut self, Findings { findings }: Findings) {
        let before = std::mem::take(&mut self.findings);
        for Finding { id, subject, sentence } in findings {
            if FALSE_ALARMS.contains(&id.as_str()) {
                self.false_alarm = Some(sentence.clone());
            }
            let key = (id, subject);
            if !before.contains(&key) {
                self.side.note(&format!("finding {}: {sentence}", key.0));
            }
            self.findings.insert(key);
        }
    }

    /// Kills the writer, waits for a successor if one was promised, and starts the node again.
    pub(super) fn kill(&mut self) -> Result<()> {
        let promised = self.look().context("the status has no answer")?.successors();
        let (writer, term) = (self.side.state().writer.clone(), self.term);
        self.side.note(&format!("killing {writer}; can take over: {promised:?}"));
        let start = self.side.began.elapsed();
        {
            let mut state = self.side.state();
            state.absent = Some(writer.clone());
            state.round_of_death = Some(state.round);
            state.is_failing_over = true;
        }
        let killed = self.cluster.kill_quorate(&writer);
        let is_replaced = !promised.is_empty() && self.serves_after(term);
        let restarted = killed.and_then(|()| self.cluster.restart(&writer));
        let serves = is_replaced || self.serves_after(term);
        self.side.state().is_failing_over = false;
        let outage = start..self.side.began.elapsed();
        self.day.deaths.push(Death { writer, promised, is_replaced, outage });
        restarted?;
        anyhow::ensure!(serves, "no node serves, although the killed one runs again");
        Ok(())
    }

    /// Waits until the cluster is whole again, and lets clients use all nodes.
    pub(super) fn recover(&mut self) -> Result<()> {
        let healthy = wait_healthy(self.cluster);
        self.look();
        self.side.state().absent = None;
        if let Some(sentence) = &self.false_alarm {
            anyhow::bail!("status has raised a false alarm: {sentence}");
        }
        healthy
    }

    /// Whether a writer of a later term commits a write in time.
    fn serves_after(&mut self, term: u64) -> bool {
        let (side, began) = (self.side, Instant::now());
        let write = || {
            let login = side.login(ADMIN, APP);
            let mut session = Session::within(side.entrance(0).1, &login, &[], SUCCESSION)?;
            run(&mut session, &["INSERT INTO shop.jobs (worker) VALUES ('successor')"])
        };
        while began.elapsed() < SUCCESSION {
            let is_elected = self.look().is_some_and(|it| it.term > term && it.serving().is_some());
            if is_elected && write().is_ok() {
                self.look();
                let writer = side.state().writer.clone();
                side.note(&format!("{writer} serves after {:.1?}", began.elapsed()));
                return true;
            }
            sleep(LOOK);
        }
        false
    }
}

/// Waits until each standby can take over. Otherwise a cluster could pass by promising nothing.
pub(super) fn wait_healthy(cluster: &Cluster) -> Result<()> {
    let began = Instant::now();
    let standbys = cluster.nodes().len() - 1;
    while cluster.healthy().is_none_or(|it| it.successors().len() < standbys) {
        if began.elapsed() > limits::REJOIN {
            let status = cluster.status().unwrap_or_default();
            let reasons = status.candidates.iter().map(|it| format!("{}: {}", it.node, it.because));
            anyhow::bail!(
                "for {:?}, not every standby could take over ({}); {}",
                limits::REJOIN,
                Vec::from_iter(reasons).join("; "),
                status.line()
            );
        }
        sleep(LOOK);
    }
    Ok(())
}
