//! The authority record: which node may write, and the checks on every change of the record.
//!
//! Each node applies these checks as part of the replicated state. So a bug in a coordinator or an
//! agent cannot make a node the writer if the reports do not allow it.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::because::list;
use crate::limits::{REIGNS_MAX, RULES_OPEN_MAX, WAL_PAGE_BYTES};
use crate::report::{Position, Report};
use crate::{Lsn, NodeId, Policy, Rule, Term, TimelineId};

pub mod ancestry;
pub mod commit_rule;
mod inheritance;
pub mod lease;
mod old_store;
mod replacement;

pub use inheritance::Inheritance;
pub use replacement::Replacement;

/// The phase of a term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// There is no writer. Nodes cut their WAL streams and report where their WAL ends.
    #[default]
    Electing,
    /// The election chose a node, which promotes its PostgreSQL.
    Granted,
    /// The chosen node has promoted. It serves clients once a commit set holds its marker (R10).
    Serving,
}

/// The reign of one writer: the node, the timeline and the WAL positions of one term.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Reign {
    /// The term.
    pub term: Term,
    /// Its writer.
    pub node: NodeId,
    /// The timeline reserved for it (R9).
    pub timeline: TimelineId,
    /// Where its WAL ended at the election.
    pub elected_at: Position,
    /// Where its timeline begins. Known after the promotion.
    pub fork: Option<Lsn>,
    /// The first transaction ID that it could assign. Known after the promotion.
    pub next_xid: Option<u64>,
    /// Bytes of the former writer's WAL that this writer lacks, as far as known.
    pub lost_bytes: u64,
    /// Whether the commit rule allowed commits on the former writer alone. More may then be missing
    /// than `lost_bytes`.
    #[serde(default)]
    pub lossy: bool,
}

/// A planned switchover that the writer is preparing.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Switchover {
    /// The term that ends.
    pub term: Term,
    /// The next writer. Unset: the best candidate.
    pub target: Option<NodeId>,
    /// Whether the cluster that follows takes over, instead of a node of this one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub to_follower: bool,
}

/// The authority record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Authority {
    /// The current term.
    pub term: Term,
    /// Its phase.
    pub phase: Phase,
    /// The writer of this term. During an election: the writer chosen last.
    pub writer: Option<NodeId>,
    /// The commit rules in force, oldest first. While the rule changes there are several, and
    /// elections must satisfy all of them.
    pub rules: Vec<Rule>,
    /// The term in which the newest rule was opened.
    pub rule_term: Term,
    /// Past reigns, oldest first.
    pub reigns: Vec<Reign>,
    /// The newest timeline any grant named.
    pub timeline_max: TimelineId,
    /// The switchover in preparation.
    pub switchover: Option<Switchover>,
    /// The node that wins the current election if several have equal WAL.
    pub preferred: Option<NodeId>,
    /// Whether the former writer gave up for a switchover or restart. Then the next writer has time
    /// to restart PostgreSQL for new settings first.
    #[serde(default)]
    pub planned: bool,
    /// Where the former writer's WAL ended when last reported. `async` elections estimate their
    /// loss from it.
    pub last_seen: Option<Lsn>,
    /// Bytes of WAL that the current election may lose. Set only by an operator.
    pub allow_loss: Option<u64>,
    /// The last switch of major versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<crate::upgrade::Version>,
    /// The last restore in place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replacement: Option<Replacement>,
    /// The WAL before the first reign, if another cluster or server wrote it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited: Option<Inheritance>,
}

/// Why a change of the authority record is rejected.
pub type Refusal = String;

impl Authority {
    /// The term of each timeline.
    pub fn reign_of(&self) -> BTreeMap<TimelineId, Term> {
        let inherited = self.inherited.map(|wal| (wal.timeline, wal.term));
        self.reigns.iter().map(|r| (r.timeline, r.term)).chain(inherited).collect()
    }

    /// The position of a report, for comparison with others (R8).
    fn position(&self, report: &Report, reign_of: &BTreeMap<TimelineId, Term>) -> Position {
        let wal_term = if report.forks.is_empty() {
            self.owner_by_record(report)
        } else {
            report.position(reign_of).wal_term
        };
        Position { wal_term, lsn: report.lsn }
    }

    /// The term that wrote the end of the WAL, for a report without a timeline history. WAL before
    /// the beginning of a timeline belongs to an earlier term.
    fn owner_by_record(&self, report: &Report) -> Term {
        let mut owner = report.position(&self.reign_of()).wal_term;
        for reign in self.reigns.iter().rev() {
            let begin = reign.fork.unwrap_or(reign.elected_at.lsn);
            if reign.term == owner && report.lsn <= begin {
                owner = reign.elected_at.wal_term;
            }
        }
        owner
    }

    /// Whether these reporters are enough for an election by every rule in force (R5).
    pub fn quorum(&self, reporters: &BTreeSet<NodeId>) -> bool {
        self.rules.iter().all(|rule| rule.election_satisfied(reporters))
    }

    /// Whether the report of this node alone can be enough for an election, because it was chosen
    /// as the writer last (R5).
    pub fn wrote_last(&self, node: NodeId) -> bool {
        self.reigns.last().is_some_and(|r| r.node == node) && self.cohort().contains(&node)
    }

    /// Whether the last writer has reported, and its WAL has every acknowledged commit (R5).
    ///
    /// A writer begins with all earlier commits, and writes each record to its disk before it sends
    /// the record to standbys. So its WAL is complete while it ends on the timeline of its term.
    fn has_all(&self, positions: &BTreeMap<NodeId, Position>) -> bool {
        let Some(reign) = self.reigns.last() else { return false };
        let Some(own) = positions.get(&reign.node) else { return false };
        // A disk that was restored to an earlier state lacks WAL that was seen before. But the
        // position seen last may be a page boundary inside a record that was never completed.
        let seen = self.last_seen.unwrap_or_default();
        let is_as_seen = own.lsn >= seen || seen.0.is_multiple_of(WAL_PAGE_BYTES);
        own.wal_term == reign.term && is_as_seen && positions.values().all(|p| p <= own)
    }

    /// The reign of the current term, once the election has chosen a writer.
    pub fn reign(&self) -> Option<&Reign> {
        self.reigns.last().filter(|r| r.term == self.term)
    }

    /// The rule that a writer of the current term uses (R6).
    pub fn rule(&self) -> Option<&Rule> {
        self.rules.last()
    }

    /// Members of any rule in force.
    pub fn cohort(&self) -> BTreeSet<NodeId> {
        self.rules.iter().flat_map(|r| r.cohort.iter().copied()).collect()
    }

    /// Begins a new term (R1).
    pub fn begin_election(
        &mut self,
        expect: Term,
        last_seen: Option<Lsn>,
        planned: bool,
    ) -> Result<(), Refusal> {
        self.expect_term(expect)?;
        self.planned = planned;
        let plan = self.switchover.take();
        self.preferred = plan.and_then(|p| p.target);
        if self.phase == Phase::Serving {
            self.last_seen = last_seen;
            self.allow_loss = None;
        } else {
            // The outage continues. So the loss is still measured against the last writer that
            // served, and the loss that an operator allowed still applies.
            self.last_seen = self.last_seen.max(last_seen);
        }
        self.term = self.term.next();
        self.phase = Phase::Electing;
        Ok(())
    }

    /// Makes a node the writer of the current term, if the reports allow it (R5, R8, R9).
    pub fn grant(
        &mut self,
        term: Term,
        node: NodeId,
        reports: &BTreeMap<NodeId, Report>,
        max_loss: u64,
    ) -> Result<(), Refusal> {
        self.expect_term(term)?;
        if self.phase != Phase::Electing {
            return Err(format!("term {term} has a writer already"));
        }
        if let Some((n, r)) = reports.iter().find(|(_, r)| r.term != term) {
            return Err(format!("the report of {n} is for term {}", r.term));
        }
        let election = judge(self, reports, max_loss)?;
        let position = election
            .candidates
            .get(&node)
            .ok_or_else(|| format!("{node} does not have the most advanced WAL"))?;
        // Above every timeline granted before, and above the node's own: somebody may have promoted
        // its PostgreSQL by hand (R9).
        let newest = reports.get(&node).map_or(self.timeline_max, |r| r.timeline);
        let next = self.timeline_max.max(newest).0.checked_add(1);
        self.timeline_max = TimelineId(next.ok_or("no timeline ID is left")?);
        self.reigns.push(Reign {
            term,
            node,
            timeline: self.timeline_max,
            elected_at: *position,
            fork: None,
            next_xid: None,
            lost_bytes: election.lost_bytes.unwrap_or(0),
            lossy: election.lossy,
        });
        if self.reigns.len() > REIGNS_MAX {
            self.reigns.remove(0);
            self.inherited = None;
        }
        self.writer = Some(node);
        self.phase = Phase::Granted;
        Ok(())
    }

    /// Records that the chosen node has promoted its PostgreSQL.
    pub fn opened(&mut self, term: Term, fork: Lsn, next_xid: u64) -> Result<(), Refusal> {
        self.expect_term(term)?;
        if self.phase != Phase::Granted {
            return Err(format!("term {term} is not waiting for a promotion"));
        }
        if let Some(reign) = self.reigns.last_mut() {
            reign.fork = Some(fork);
            reign.next_xid = Some(next_xid);
        }
        self.phase = Phase::Serving;
        Ok(())
    }

    /// Begins a change of the commit rule: from now on, elections must satisfy this rule too.
    pub fn open_rule(&mut self, term: Term, rule: &Rule) -> Result<(), Refusal> {
        self.expect_term(term)?;
        if self.phase != Phase::Serving {
            return Err("the commit rule changes only while a writer serves".to_owned());
        }
        let Some(current) = self.rules.last() else {
            return Err("the Raft record has no commit rule".to_owned());
        };
        if self.rules.len() >= RULES_OPEN_MAX {
            return Err(format!("{RULES_OPEN_MAX} commit rules are in force already"));
        }
        if rule.generation != current.generation + 1 {
            return Err(format!("the commit rule is at generation {}", current.generation));
        }
        if rule.cohort.is_empty() || !rule.is_commit_set(&rule.cohort) {
            return Err("even the whole cohort would not satisfy the commit rule".to_owned());
        }
        self.rules.push(rule.clone());
        self.rule_term = term;
        Ok(())
    }

    /// Completes a change of the commit rule. The caller knows that a commit set of the new rule
    /// holds the writer's marker.
    pub fn close_rule(&mut self, term: Term, generation: u64) -> Result<(), Refusal> {
        self.expect_term(term)?;
        if self.phase == Phase::Electing {
            return Err("an election is under way".to_owned());
        }
        // All commits acknowledged under older rules lie before the marker, so they are safe.
        match self.rules.iter().position(|r| r.generation == generation) {
            None | Some(0) => Err(format!("no change to commit rule {generation} is under way")),
            Some(older) => {
                self.rules.drain(..older);
                Ok(())
            }
        }
    }

    fn expect_term(&self, term: Term) -> Result<(), Refusal> {
        if term == self.term {
            Ok(())
        } else {
            Err(format!("the cluster is at term {}, not {term}", self.term))
        }
    }
}

/// The result of an election.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Election {
    /// Members with the most advanced WAL. Any of them may become the writer.
    pub candidates: BTreeMap<NodeId, Position>,
    /// Bytes of the former writer's WAL that the candidates lack, as far as known. `None`: nobody
    /// knows where that WAL ended.
    pub lost_bytes: Option<u64>,
    /// Whether commits could exist only on the former writer.
    pub lossy: bool,
}

/// Decides an election for the coordinator: like [`judge`], but also rejects a loss that is unknown
/// or greater than allowed.
///
/// [`judge`] must stay as it is: a node that replays its Raft log with a later version has to get
/// the same writers.
pub fn elect(
    authority: &Authority,
    reports: &BTreeMap<NodeId, Report>,
    max_loss: u64,
) -> Result<Election, Refusal> {
    let election = judge(authority, reports, max_loss)?;
    let allowed = match authority.pending_replacement() {
        Some(_) => u64::MAX,
        None => authority.allow_loss.unwrap_or(max_loss),
    };
    match election.lost_bytes {
        Some(bytes) if bytes > allowed => Err(too_much(bytes)),
        None if allowed < u64::MAX => Err(UNMEASURED.to_owned()),
        Some(_) | None => Ok(election),
    }
}

const UNMEASURED: &str = "the former writer has not reported, so the loss of WAL is unknown. Start \
                          the former writer, or accept any loss with `quorate failover \
                          --allow-loss any`";

fn too_much(lost_bytes: u64) -> Refusal {
    format!(
        "the best standby lacks {lost_bytes} bytes of the former writer's WAL, more than \
         max_lag_on_failover allows. Start the former writer, or accept the loss with `quorate \
         failover --allow-loss BYTES`"
    )
}

/// Checks reports against the commit rules in force (R5, R8). `Err` says what is missing.
pub fn judge(
    authority: &Authority,
    reports: &BTreeMap<NodeId, Report>,
    max_loss: u64,
) -> Result<Election, Refusal> {
    let reporters: BTreeSet<NodeId> = reports.keys().copied().collect();
    let reign_of = authority.reign_of();
    let cohort = authority.cohort();
    let positions: BTreeMap<NodeId, Position> = reports
        .iter()
        .filter(|(n, report)| cohort.contains(n) && !authority.is_given_up(report))
        .filter(|(_, report)| !authority.lacks_inheritance(report))
        .map(|(n, r)| (*n, authority.position(r, &reign_of)))
        .collect();
    let one_has_all = authority.has_all(&positions);
    for rule in &authority.rules {
        if !one_has_all && !rule.election_satisfied(&reporters) {
            if reporters.is_disjoint(&rule.cohort) {
                return Err(format!("waiting for reports from {}", list(&rule.cohort)));
            }
            return Err(format!(
                "too few nodes reported their WAL position: {} reported, but {} may hold the \
                 only copies of a commit",
                list(reporters.intersection(&rule.cohort)),
                list(rule.cohort.difference(&reporters)),
            ));
        }
    }
    if let Some(Inheritance { end, .. }) = authority.inherited.filter(|_| positions.is_empty()) {
        return Err(format!(
            "no node that reported has the former leader's WAL up to {end}. Start the other nodes, \
             or accept the loss with `quorate failover --allow-loss any`"
        ));
    }
    let best = positions.values().max().copied().ok_or("no node of the cohort reported")?;
    if let Some(replacement) = authority.pending_replacement() {
        let lost_bytes = Some(replacement.lost_bytes);
        return Ok(Election { candidates: positions, lost_bytes, lossy: true });
    }
    let lossy = authority.rules.iter().any(|r| r.policy == Policy::WriterOnly);
    let seen = authority.last_seen.filter(|_| lossy).unwrap_or_default();
    let least = seen.bytes_since(best.lsn);
    if least > authority.allow_loss.unwrap_or(max_loss) {
        return Err(too_much(least));
    }
    let former = authority.writer_before().and_then(|w| reports.get(&w));
    let former = former.map(|report| authority.position(report, &reign_of));
    let lost_bytes = if lossy { authority.lost(former, best) } else { Some(0) };
    let candidates = positions.into_iter().filter(|(_, p)| *p == best).collect();
    Ok(Election { candidates, lost_bytes, lossy })
}
