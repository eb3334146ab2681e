//! Which of two clusters leads (rule R20).
//!
//! ```text
//! leader:   Plan ─▶ the writer drains and resigns ─▶ Give ──┐ handover, number n + 1
//! follower:                                                 ├─▶ Take ─▶ election
//!                                                           └─▶ Return ─▶ handover, number n + 2
//! ```
//!
//! Each change of the lead has a number. A cluster records a handover in the same step in which it
//! stops leading. The other one takes it or returns it, never both, because either raises its own
//! number. One cluster leads at the even numbers and the other at the odd ones, so they never tie,
//! even after `Seize`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Applied, Folder, Partner, Places, Source, State, WallMillis};
use crate::authority::{Inheritance, Phase, Switchover};
use crate::combinations::{Operation, check_replicated};
use crate::limits::{FORCED_EPOCH_TERMS, FORCED_LEAD_TIMELINES, SERVER_LEAD_TIMELINES};
use crate::{Because, Lsn, Rule, Term, TimelineId};

/// A cluster's part.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Stance {
    /// It elects a writer.
    #[default]
    Leads,
    /// All its nodes replay the other side's WAL.
    Follows,
    /// Another cluster has taken the lead without it. It serves nobody, and keeps its data.
    Superseded,
}

/// The record of the lead.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lead {
    /// This cluster's part.
    pub stance: Stance,
    /// The number of the last change that this cluster knows.
    pub number: u64,
    /// The other side.
    pub other: Option<Source>,
    /// This cluster's handover, until the other one is known to lead.
    pub given: Option<Handover>,
    /// Whether that handover only returns the other cluster's.
    pub is_returned: bool,
    /// The claim that has superseded this cluster.
    pub superseded_by: Option<Claim>,
    /// This cluster's claim, until the former leader is known to have it.
    pub untold: Option<(Claim, Option<Folder>)>,
    /// When the lead last changed as planned.
    pub rehearsed: Option<WallMillis>,
}

/// A cluster's permission for the other one to lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Handover {
    /// The number of this change.
    pub number: u64,
    /// The WAL with all acknowledged commits.
    pub wal: Inheritance,
}

/// A cluster's statement that it leads. Also the content of `superseded.json` in an archive.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Claim {
    /// The cluster's ID.
    pub cluster: String,
    /// The number of the change.
    pub number: u64,
    /// The highest timeline that it has used or skipped.
    pub timeline: TimelineId,
    /// Its gateways.
    pub gateways: Vec<String>,
}

/// A change of [`Lead`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeadChange {
    /// Accepts a follower with a token, which then expires.
    Pair { partner: Partner, token_hash: String },
    /// Ends the pair, in the cluster that leads.
    Forget,
    /// Begins to follow. Only a new cluster, or one that does not lead, can.
    Follow { source: Source, number: u64 },
    /// Records the other cluster's addresses.
    Moved { cluster: String, places: Places },
    /// Asks the writer to drain for a handover.
    Plan { term: Term, number: u64 },
    /// Stops leading, after the writer has resigned with all commits before `end`.
    Give { term: Term, end: Lsn },
    /// Leads with the other cluster's permission.
    Take { handover: Handover, rule: Rule },
    /// Hands the lead back without having used it.
    Return { handover: Handover },
    /// Leads without a handover. `is_whole`: the source has shut down, and `wal` is all it wrote.
    Seize { term: Term, wal: Inheritance, rule: Rule, is_whole: bool, because: Because },
    /// Records that another cluster leads.
    Yield { claim: Claim },
    /// Records that the former leader has this claim, or finds it in its archive.
    Told { number: u64 },
}

/// The key of a follower's token in [`State::tokens`]. No node can join with such a token.
pub fn follower_token(hash: &str) -> String {
    format!("follower:{hash}")
}

impl From<LeadChange> for super::Change {
    fn from(change: LeadChange) -> Self {
        Self::Lead { change: Box::new(change) }
    }
}

impl Lead {
    /// Whether nodes of older releases can do without it.
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the cluster elects a writer.
    pub fn leads(&self) -> bool {
        self.stance == Stance::Leads
    }

    /// The source, while the cluster follows it.
    pub fn source(&self) -> Option<&Source> {
        self.other.as_ref().filter(|_| self.stance == Stance::Follows)
    }

    /// The other cluster of a pair, whichever leads.
    pub fn partner(&self) -> Option<&Partner> {
        match self.other.as_ref()? {
            Source::Cluster(partner) => Some(partner),
            Source::Server { .. } | Source::Archive(_) => None,
        }
    }

    /// Why the cluster has no writer. `None`: it leads.
    pub fn why_no_writer(&self) -> Option<String> {
        match &self.superseded_by {
            Some(claim) => {
                Some(format!("cluster {} has taken the lead from this one", claim.cluster))
            }
            None => self.source().map(|source| format!("this cluster follows {source}")),
        }
    }
}

impl State {
    /// Checks that the cluster elects writers.
    ///
    /// # Errors
    /// Why it does not.
    pub fn check_leads(&self) -> Applied {
        let refusal = |why| format!("{why}, so it has no writer: see `quorate lead --help`");
        self.lead.why_no_writer().map(refusal).map_or(Ok(()), Err)
    }

    /// This cluster's addresses.
    pub fn places(&self) -> Places {
        let name = self.archive_folder().to_owned();
        Places {
            links: self.nodes.values().map(|node| node.link.clone()).collect(),
            gateways: self.data_nodes().map(|name| self.nodes[&name].gateway.clone()).collect(),
            archive: self.document().archive.to.map(|to| Folder { to, name }),
        }
    }

    /// This cluster's claim, while it leads.
    pub fn claim(&self) -> Option<Claim> {
        self.lead.leads().then(|| Claim {
            cluster: self.cluster_id.clone(),
            number: self.lead.number,
            timeline: self.authority.timeline_max,
            gateways: self.places().gateways,
        })
    }

    /// Whether a claim is news. A cluster that has followed only the archive shares no numbers with
    /// this one, so its timeline decides.
    pub fn yields_to(&self, claim: &Claim) -> bool {
        let lead = &self.lead;
        if lead.partner().is_some_and(|partner| partner.id == claim.cluster) {
            return claim.number > lead.number
                || claim.number == lead.number && lead.given.is_some();
        }
        lead.leads() && claim.timeline > self.authority.timeline_max
    }

    /// Checks that the cluster with this ID, or a new one, may begin to follow.
    ///
    /// # Errors
    /// The obstacle, and what to do.
    pub fn may_pair(&self, id: Option<&str>) -> Applied {
        let me = &self.cluster_id;
        if !self.lead.leads() {
            return Err(format!("cluster {me} does not lead: follow the cluster that does"));
        }
        check_replicated(self, Operation::Pair, None, false)?;
        match self.lead.partner().filter(|partner| Some(partner.id.as_str()) != id) {
            None => Ok(()),
            Some(Partner { id, .. }) => Err(format!(
                "cluster {me} can have one follower, and has {id}. If that is gone for good, run \
                 `quorate follow --forget` in cluster {me}"
            )),
        }
    }

    /// Checks a follower's token.
    ///
    /// # Errors
    /// What to do instead.
    pub fn check_follower_token(&self, at: WallMillis, hash: &str) -> Applied {
        let problem = match self.tokens.get(&follower_token(hash)) {
            Some(expires) if *expires >= at => return Ok(()),
            Some(_) => "the token has expired",
            None if self.tokens.contains_key(hash) => "this token is for a node that joins",
            None => "the token is used up, or belongs to another cluster",
        };
        Err(format!("{problem}: run `quorate token --follower` in the cluster that leads"))
    }

    pub(super) fn change_lead(&mut self, at: WallMillis, change: &LeadChange) -> Applied {
        let (kind, text) = match change {
            LeadChange::Pair { partner, token_hash } => {
                self.check_follower_token(at, token_hash)?;
                self.may_pair(Some(&partner.id))?;
                self.tokens.remove(&follower_token(token_hash));
                self.lead.other = Some(Source::Cluster(partner.clone()));
                ("follower-joined", format!("cluster {} follows this one", partner.id))
            }
            LeadChange::Forget => ("follower-removed", self.forget_follower()?),
            LeadChange::Follow { source, number } => ("follows", self.follow(source, *number)?),
            LeadChange::Moved { cluster, places } => {
                if let Some(Source::Cluster(partner)) = &mut self.lead.other
                    && partner.id == *cluster
                {
                    partner.places = places.clone();
                }
                return Ok(());
            }
            LeadChange::Plan { term, number } => ("lead-planned", self.plan_lead(*term, *number)?),
            LeadChange::Give { term, end } => ("lead-given", self.give_lead(*term, *end)?),
            LeadChange::Take { handover: handover @ Handover { wal, number }, rule } => {
                self.check_handover(handover)?;
                // A handover that came back proves nothing about the other cluster.
                let is_rehearsal = self.lead.given.is_none_or(|given| given.wal != *wal);
                self.lead.rehearsed = is_rehearsal.then_some(at).or(self.lead.rehearsed);
                self.take_lead(*number, *wal, wal.timeline, rule)?;
                ("lead-taken", format!("this cluster leads, with all WAL up to {}", wal.end))
            }
            LeadChange::Return { handover } => {
                self.check_handover(handover)?;
                self.lead.number = handover.number + 1;
                self.lead.given = Some(Handover { number: self.lead.number, ..*handover });
                self.lead.is_returned = true;
                ("lead-given", "this cluster has returned the lead without writing".to_owned())
            }
            LeadChange::Seize { term, wal, rule, is_whole, because } => {
                self.seize_lead(*term, *wal, rule, *is_whole)?;
                ("lead-taken", because.sentence.clone())
            }
            LeadChange::Yield { claim } => self.yield_lead(at, claim)?,
            LeadChange::Told { number } => {
                self.lead.untold.take_if(|(claim, _)| claim.number <= *number);
                return Ok(());
            }
        };
        self.note(at, kind, Because::new("R20", text));
        Ok(())
    }

    fn forget_follower(&mut self) -> Result<String, String> {
        if let Some(why) = self.lead.why_no_writer() {
            return Err(format!("{why}: only the cluster that leads can forget the other"));
        }
        if self.authority.switchover.is_some() {
            return Err("a switchover is under way: try again".to_owned());
        }
        let untold = self.lead.untold.take().map(|_| "the former leader".to_owned());
        let other = self.lead.other.take().map(|other| other.to_string()).or(untold);
        self.lead.rehearsed = None;
        Ok(format!("an operator removed {}", other.ok_or("no cluster follows this one")?))
    }

    fn follow(&mut self, source: &Source, number: u64) -> Result<String, String> {
        if self.lead.leads() && self.authority.term > Term(1) || self.authority.writer.is_some() {
            return Err("this cluster leads: run `quorate lead` in the other one".to_owned());
        }
        let is_same_pair = matches!(source, Source::Cluster(new) if self.lead.partner().is_some_and(|old| old.secret == new.secret));
        if is_same_pair && (number != self.lead.number || self.lead.stance != Stance::Superseded) {
            return Err("the lead has changed meanwhile: see `quorate status`".to_owned());
        }
        let (other, rehearsed) =
            (Some(source.clone()), self.lead.rehearsed.filter(|_| is_same_pair));
        self.lead = Lead { stance: Stance::Follows, number, other, rehearsed, ..Lead::default() };
        self.authority.abdicate();
        Ok(format!("this cluster follows {source}"))
    }

    fn plan_lead(&mut self, term: Term, number: u64) -> Result<String, String> {
        let partner = self.lead.partner().ok_or("no cluster follows this one")?;
        check_replicated(self, Operation::ChangeLead, None, false)?;
        let authority = &mut self.authority;
        if authority.term != term || authority.phase != Phase::Serving || number != self.lead.number
        {
            return Err("its writer has just changed".to_owned());
        }
        if authority.switchover.as_ref().is_some_and(|plan| !plan.to_follower) {
            return Err("a switchover is under way".to_owned());
        }
        authority.switchover = Some(Switchover { term, target: None, to_follower: true });
        Ok(format!("handing the lead to cluster {}", partner.id))
    }

    fn give_lead(&mut self, term: Term, end: Lsn) -> Result<String, String> {
        let plan = self.authority.switchover.as_ref();
        let is_planned = plan.is_some_and(|plan| plan.to_follower && plan.term == term);
        let reign = self.authority.reign().filter(|_| is_planned);
        let timeline = reign.ok_or("no handover is planned in this term")?.timeline;
        let (number, wal) = (self.lead.number + 1, Inheritance { term, timeline, end });
        let lead = &mut self.lead;
        (lead.stance, lead.number, lead.untold) = (Stance::Follows, number, None);
        (lead.given, lead.is_returned) = (Some(Handover { number, wal }), false);
        self.authority.abdicate();
        Ok(format!("this cluster stopped writing at {end}, and follows"))
    }

    fn check_handover(&self, handover: &Handover) -> Applied {
        let is_open = self.lead.stance == Stance::Follows && handover.number > self.lead.number;
        is_open.then_some(()).ok_or_else(|| "the lead has changed meanwhile".to_owned())
    }

    fn take_lead(
        &mut self,
        number: u64,
        wal: Inheritance,
        above: TimelineId,
        rule: &Rule,
    ) -> Applied {
        self.check_rule(rule)?;
        self.authority.inherit(wal, above, rule.clone());
        let other = self.lead.partner().cloned().map(Source::Cluster);
        self.lead = Lead { number, other, rehearsed: self.lead.rehearsed, ..Lead::default() };
        // The cluster's own folder may end with WAL that a rewind has removed since.
        self.archive.accepted = Some(TimelineId(self.authority.timeline_max.0.saturating_add(1)));
        Ok(())
    }

    fn seize_lead(&mut self, term: Term, wal: Inheritance, rule: &Rule, is_whole: bool) -> Applied {
        if self.lead.leads() || term != self.authority.term {
            return Err("the lead has changed meanwhile".to_owned());
        }
        let number = self.lead.number + 1;
        let folder = self.lead.other.as_ref().and_then(Source::archive).cloned();
        let can_tell = folder.is_some() || self.lead.partner().is_some();
        let skipped = match is_whole {
            true => SERVER_LEAD_TIMELINES,
            // Operators may seize the lead in both clusters, from the same timeline.
            false => {
                FORCED_LEAD_TIMELINES
                    + u32::from(number.is_multiple_of(2)) * FORCED_LEAD_TIMELINES / 2
            }
        };
        let above = self.authority.timeline_max.max(wal.timeline).0.saturating_add(skipped);
        let term = Term(wal.term.0.saturating_add(if is_whole { 0 } else { FORCED_EPOCH_TERMS }));
        self.take_lead(number, Inheritance { term, ..wal }, TimelineId(above), rule)?;
        self.lead.untold = self.claim().filter(|_| can_tell).map(|claim| (claim, folder));
        Ok(())
    }

    fn yield_lead(
        &mut self,
        at: WallMillis,
        claim: &Claim,
    ) -> Result<(&'static str, String), String> {
        if !self.yields_to(claim) {
            return Err("the cluster knows this change of the lead, or a later one".to_owned());
        }
        let lead = &mut self.lead;
        let is_partner = lead.partner().is_some_and(|partner| partner.id == claim.cluster);
        lead.number = if is_partner { claim.number } else { lead.number + 1 };
        if lead.given.take().is_some() && !lead.is_returned {
            lead.rehearsed = Some(at);
        }
        self.authority.timeline_max = self.authority.timeline_max.max(claim.timeline);
        if lead.stance == Stance::Follows {
            return Ok(("follows", format!("cluster {} leads", claim.cluster)));
        }
        (lead.stance, lead.superseded_by, lead.untold) =
            (Stance::Superseded, Some(claim.clone()), None);
        self.authority.abdicate();
        let by = &claim.cluster;
        Ok(("superseded", format!("cluster {by} has taken the lead: this one no longer serves")))
    }
}
