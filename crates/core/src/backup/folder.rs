//! Whether an archive's folder continues this cluster's history, or that of another copy of it.
//!
//! A copy, such as a restored snapshot, has its original's ID, state and credentials. Only the
//! folder shows that the original went on. So each writer surveys the folder before it writes:
//!
//! ```text
//!   timeline 2 ───────┬──────▶ archived by the original after the snapshot
//!                     └──▶ timeline 3 of the copy, which must not be stored
//! ```
//!
//! An idle original adds no WAL. A writer that never heard its predecessor therefore waits until
//! `head.json` is overdue. After an ordinary failover or restart, nothing waits.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Head, Lineage, Wal};
use crate::authority::Authority;
use crate::limits::{HEAD_OVERDUE_MS, WAL_PAGE_BYTES, WAL_PAGE_HEADER_MAX};
use crate::state::{State, WallMillis};
use crate::{Lsn, TimelineId};

/// What a folder holds, as far as it concerns a writer's timeline.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Survey {
    /// Which writer has begun that timeline in the folder.
    pub owner: Owner,
    /// The timelines that have WAL there.
    pub timelines: BTreeSet<TimelineId>,
    /// The newest ancestor among them.
    pub former: Option<Former>,
    /// The last sign of life.
    pub head: Option<Head>,
}

/// The writer of a timeline in a folder.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Owner {
    /// The folder has nothing of this timeline.
    #[default]
    Nobody,
    /// This process.
    Me,
    /// Another process, which belongs to another cluster: each timeline has one writer.
    Other,
}

/// An ancestor of the writer's timeline, as the folder has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Former {
    /// The timeline.
    pub timeline: TimelineId,
    /// Its ancestors, by the folder's history file; `None` if that cannot be read.
    pub forks: Option<Vec<(TimelineId, Lsn)>>,
    /// The end of its WAL.
    pub end: Lsn,
    /// Its writer's [`Head::host`]. Version 0.2.0 records none.
    pub host: Option<String>,
}

/// A writer that wants to archive.
#[derive(Debug, Clone, Copy)]
pub struct Newcomer<'a> {
    /// The cluster's state.
    pub state: &'a State,
    /// The writer's history.
    pub lineage: &'a Lineage,
    /// The [`Head::host`] of each member that this process has heard, its own included.
    pub hosts: &'a BTreeSet<String>,
    /// When the lease of the cluster's former writer has ended at the latest.
    pub began: WallMillis,
    /// [`Head::at`] at its previous look.
    pub seen: Option<WallMillis>,
    /// For how many milliseconds the head has not changed.
    pub unchanged_ms: u64,
    /// The writer's clock.
    pub now: WallMillis,
}

/// Whether a writer may use a folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The folder continues this cluster's history.
    Own,
    /// The former writer may still be alive. The text reports the wait.
    Wait(String),
    /// Another copy of the cluster has used the folder. The clause gives the evidence.
    Left(String),
}

/// The writer's report on its folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ArchiveFolder")]
pub struct FolderStatus {
    /// The fingerprint of the place and keys with which the writer archives. Other nodes write to
    /// the archive only if theirs is equal. `None`: the writer does not archive yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub opened: Option<u32>,
    /// The problem and its remedy, if another copy of the cluster uses the folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflict: Option<String>,
    /// Whether this cluster leaves the folder to that copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub left: bool,
}

impl Newcomer<'_> {
    /// Decides whether the writer may begin its timeline in the folder.
    pub fn judge(&self, survey: &Survey) -> Verdict {
        let own = self.lineage.timeline;
        match survey.owner {
            Owner::Me => return Verdict::Own,
            Owner::Other => {
                return Verdict::Left(format!("another writer has stored timeline {own} already"));
            }
            Owner::Nobody => {}
        }
        if let Some(former) = &survey.former {
            if self.is_member(former.host.as_ref()) {
                return Verdict::Own;
            }
            if self.has_other_ancestors(former) {
                let timeline = former.timeline;
                return Verdict::Left(format!("the folder holds another timeline {timeline}"));
            }
        }
        if let Some(why) = self.outran(survey).or_else(|| self.stranger(survey)) {
            return Verdict::Left(why);
        }
        let Some(head) = survey.head.as_ref().filter(|head| self.may_live(head)) else {
            return Verdict::Own;
        };
        if let Some(why) = self.lives(head) {
            return Verdict::Left(why);
        }
        let silent = self.now.saturating_sub(head.at).max(self.unchanged_ms);
        match silent < HEAD_OVERDUE_MS {
            true => Verdict::Wait(format!(
                "this node waits up to {} s, to rule out that another copy of the cluster still \
                 archives",
                HEAD_OVERDUE_MS / 1000
            )),
            false => Verdict::Own,
        }
    }

    /// The evidence, if an ancestor's WAL goes on beyond the fork, and this cluster has never given
    /// that WAL up.
    pub fn outran(&self, survey: &Survey) -> Option<String> {
        let Former { timeline, end, .. } = survey.former.as_ref()?;
        let (_, fork) = self.lineage.forks.iter().find(|(ancestor, _)| ancestor == timeline)?;
        // WAL is flushed by pages, so it can end within a record. The fork is before that record.
        let is_torn = end.0 % WAL_PAGE_BYTES <= WAL_PAGE_HEADER_MAX;
        let is_explained = is_torn || self.is_given_up(*timeline) || self.lost_wal_after(*timeline);
        (end > fork && !is_explained).then(|| {
            format!(
                "timeline {timeline} continues there up to {end}, but this cluster left it at {fork}"
            )
        })
    }

    /// The evidence, if the head shows that an ancestor's writer outlived this one's election.
    pub fn lives(&self, head: &Head) -> Option<String> {
        let is_renewed = self.seen != Some(head.at) && head.at > self.began;
        let is_earlier = head.timeline < self.lineage.timeline;
        (is_renewed && is_earlier && self.may_live(head)).then(|| {
            format!("that copy's {} still archives timeline {}", head.writer, head.timeline)
        })
    }

    /// The evidence, if the folder's last writer was none of this cluster's.
    fn stranger(&self, survey: &Survey) -> Option<String> {
        let last = survey.head.as_ref().map(|head| head.timeline);
        let last = last.or(survey.timelines.last().copied())?;
        let is_known = self.lineage.forks.iter().any(|(ancestor, _)| *ancestor == last)
            || self.state.authority.reigns.iter().any(|reign| reign.timeline == last)
            || self.is_given_up(last);
        (!is_known).then(|| format!("the folder has timeline {last}, which this cluster never had"))
    }

    fn has_other_ancestors(&self, former: &Former) -> bool {
        let forks = &self.lineage.forks;
        let at = forks.iter().position(|(timeline, _)| *timeline == former.timeline);
        let (Some(at), Some(theirs)) = (at, &former.forks) else { return false };
        let end = forks[at..].iter().map(|(_, end)| *end).min().unwrap_or_default();
        written(theirs, end) != written(&forks[..at], end)
    }

    fn is_member(&self, host: Option<&String>) -> bool {
        host.is_some_and(|host| self.hosts.contains(host))
    }

    fn may_live(&self, head: &Head) -> bool {
        let is_accepted = Some(head.timeline) < self.state.archive.accepted;
        !head.stopped && !is_accepted && !self.is_member(head.host.as_ref())
    }

    /// Whether an operator's decision has ended this timeline, wherever its WAL ends.
    fn is_given_up(&self, timeline: TimelineId) -> bool {
        let replaced = self.state.authority.replacement.map(|replacement| replacement.timeline);
        Some(timeline) < replaced.max(self.state.archive.accepted)
    }

    /// Whether a later election may have lost WAL. A writer that succeeds itself has all of its own.
    fn lost_wal_after(&self, timeline: TimelineId) -> bool {
        let reigns = &self.state.authority.reigns;
        let mut changes = reigns.iter().zip(reigns.iter().skip(1));
        changes.any(|(before, next)| {
            next.timeline > timeline
                && (next.lost_bytes > 0 || next.lossy && next.node != before.node)
        })
    }
}

/// The ancestors that have written any WAL before `end`, and where that of each ends. Two histories
/// of one timeline may differ in the rest.
fn written(forks: &[(TimelineId, Lsn)], mut end: Lsn) -> Vec<(TimelineId, Lsn)> {
    let mut forks = forks.to_vec();
    for (_, fork) in forks.iter_mut().rev() {
        end = end.min(*fork);
        *fork = end;
    }
    forks.dedup_by_key(|(_, fork)| *fork);
    forks
}

/// The newest timeline of the cluster's own that has WAL in the archive.
pub fn own_timeline(authority: &Authority, wal: &Wal) -> Option<TimelineId> {
    let written = authority.reigns.iter().rev().map(|reign| reign.timeline);
    // A new archive begins with WAL of ancestors, which may be older than the record.
    let older = (1..authority.reigns.first()?.timeline.0).rev().map(TimelineId);
    written.chain(older).find(|timeline| wal.newest(*timeline).is_some())
}

#[cfg(test)]
mod tests;
