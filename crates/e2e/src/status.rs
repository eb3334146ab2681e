//! The status page, with only the fields that tests need. All are optional.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::Value;

use crate::limits;

/// The cluster as one node reports it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The term.
    pub term: u64,
    /// `electing`, `granted` or `serving`.
    pub phase: String,
    /// The writer by the record.
    pub writer: Option<String>,
    /// The leader of consensus.
    pub leader: Option<String>,
    /// The nodes that vote in Raft.
    pub voters: BTreeSet<String>,
    /// Whether automation is paused.
    pub paused: bool,
    /// The coordinator's reason.
    pub because: Because,
    /// Version of the cluster document.
    pub document_version: u64,
    /// The record.
    pub authority: Authority,
    /// Each node's report about itself.
    pub nodes: BTreeMap<String, Heard>,
    /// The standbys, as candidates for the next promotion.
    pub candidates: Vec<Candidate>,
}

/// Whether a standby can take over.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Candidate {
    /// The standby.
    pub node: String,
    /// Whether it can.
    pub eligible: bool,
    /// The reason.
    pub because: String,
}

/// Rule id and sentence.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Because {
    /// Rule.
    pub rule: String,
    /// Sentence.
    pub sentence: String,
}

/// The record of authority.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Authority {
    /// Commit rules in force; two while a change is open.
    pub rules: Vec<CommitRule>,
}

/// A commit rule.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct CommitRule {
    /// Grows with each change.
    pub generation: u64,
    /// Members.
    pub cohort: BTreeSet<String>,
    /// How many of them.
    pub policy: Value,
}

/// A node, as another node sees it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Heard {
    /// The role of its copy.
    pub role: String,
    /// Its last report about itself.
    pub status: Option<Word>,
}

/// A node's report about itself.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Word {
    /// `writing`, `following`, `frozen`, and so on.
    pub doing: String,
    /// The newest term that it knows.
    pub term: u64,
    /// The newest term that it promised to follow.
    pub promised: Option<u64>,
    /// Its reason.
    pub because: Because,
    /// The progress of its present task, as text.
    pub progress: Option<String>,
    /// The end of its WAL, frozen for an election.
    pub report: Option<Value>,
    /// Its report as the writer.
    pub writer: Option<Writing>,
    /// The node that sends it WAL instead of the writer.
    pub upstream: Option<String>,
    /// Its server.
    pub server: Option<Server>,
    /// Version of the cluster document that its server runs with.
    pub document: u64,
}

/// Facts that only a writer reports.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Writing {
    /// Whether clients are served.
    pub serving: bool,
    /// Whether its lease runs.
    pub leased: bool,
    /// Standbys attached.
    pub standbys: BTreeMap<String, Value>,
}

/// A node's server.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Server {
    /// Whether it is a standby.
    pub in_recovery: bool,
    /// Settings that wait for a restart.
    pub pending_restart: Vec<String>,
}

impl Status {
    /// Asks the node whose web port is at `web`.
    pub fn of(web: SocketAddr) -> Result<Self> {
        let body = get(web, "/api/status")?;
        serde_json::from_str(&body).with_context(|| format!("status page answered: {body}"))
    }

    /// A node's report about itself.
    pub fn word(&self, node: &str) -> Option<&Word> {
        self.nodes.get(node)?.status.as_ref()
    }

    /// The state of a node. Empty if unknown.
    pub fn doing(&self, node: &str) -> &str {
        self.word(node).map_or("", |word| &word.doing)
    }

    /// The writer, when it serves clients.
    pub fn serving(&self) -> Option<&str> {
        let writer = self.writer.as_deref().filter(|_| self.phase == "serving")?;
        self.word(writer)?.writer.as_ref().filter(|w| w.serving).map(|_| writer)
    }

    /// The nodes of which `quorate status` says "can take over".
    pub fn successors(&self) -> Vec<String> {
        self.candidates.iter().filter(|it| it.eligible).map(|it| it.node.clone()).collect()
    }

    /// Whether a writer's lease runs.
    pub fn leased(&self, node: &str) -> bool {
        self.word(node).and_then(|w| w.writer.as_ref()).is_some_and(|w| w.leased)
    }

    /// Standbys that are connected to the serving writer, or to one of these standbys.
    pub fn attached(&self) -> BTreeSet<String> {
        let writing = self.serving().and_then(|w| self.word(w)).and_then(|w| w.writer.as_ref());
        let fed = writing.into_iter().flat_map(|w| w.standbys.keys().cloned());
        let upstream = |name: &&String| self.word(name).is_some_and(|w| w.upstream.is_some());
        fed.chain(self.nodes.keys().filter(upstream).cloned()).collect()
    }

    /// Whether commit rules can count a node's copy, by its role.
    pub fn counts(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|n| n.role == "ha")
    }

    /// Members of the newest commit rule.
    pub fn cohort(&self) -> BTreeSet<String> {
        self.authority.rules.last().map(|r| r.cohort.clone()).unwrap_or_default()
    }

    /// One line for people.
    pub fn line(&self) -> String {
        let nodes: Vec<_> = self
            .nodes
            .iter()
            .map(|(name, heard)| match &heard.status {
                Some(w) => format!("{name}: {} ({})", w.doing, w.because.sentence),
                None => format!("{name}: never heard"),
            })
            .collect();
        format!(
            "term {} {}, writer {:?} (serving: {}), leader {:?}, voters {:?}, attached {:?}, \
             cohort {:?}, rules {}; {} ({}); {}",
            self.term,
            self.phase,
            self.writer,
            self.serving().is_some(),
            self.leader,
            self.voters,
            self.attached(),
            self.cohort(),
            self.authority.rules.len(),
            self.because.sentence,
            self.because.rule,
            nodes.join("; ")
        )
    }
}

/// Returns the body of a page.
pub fn get(web: SocketAddr, path: &str) -> Result<String> {
    get_within(web, path, limits::STATUS)
}

/// The same for a node that may be slow.
pub fn get_within(web: SocketAddr, path: &str, limit: Duration) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&web, limit)?;
    stream.set_read_timeout(Some(limit))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {web}\r\nConnection: close\r\n\r\n")?;
    let mut bytes = Vec::new();
    stream.take(limits::ANSWER_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let (head, body) = text.split_once("\r\n\r\n").context("the answer is not HTTP")?;
    let first = head.lines().next().unwrap_or_default();
    anyhow::ensure!(first.contains(" 200 "), "{path} answered {first}: {body}");
    Ok(body.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_a_page_and_knows_who_serves() {
        let page = r#"{"cluster_id":"a","term":3,"phase":"serving","writer":"n1","leader":"n2",
            "voters":["n1","n2"],"paused":false,"because":{"rule":"op","sentence":"all is well"},
            "authority":{"rules":[{"generation":2,"cohort":["n1","n2"],"policy":{"copies":2}}]},
            "nodes":{"n1":{"heard_ms":0,"gone":false,"status":{"doing":"writing","term":3,
              "promised":3,"because":{"rule":"R10","sentence":"x"},"progress":null,"server":null,
              "writer":{"serving":true,"standbys":{"n2":{"flushed":"0/1"}},"safe":"0/1"}}},
              "n2":{"heard_ms":null,"status":null}}}"#;
        let status: Status = serde_json::from_str(page).unwrap();
        assert_eq!(status.serving(), Some("n1"));
        assert_eq!(status.attached(), BTreeSet::from(["n2".to_owned()]));
        assert_eq!(status.cohort().len(), 2);
        assert_eq!(status.doing("n2"), "");
        assert!(status.line().contains("n2: never heard"));
    }
}
