//! Checks that a target means one thing, although the archive has several histories.
//!
//! After `restore --replace`, the hour that was given up exists twice: as the commits that clients
//! saw then, and as a gap in the present history. Positions and transaction IDs are used twice, too.

use quorate_core::Lsn;
use quorate_core::backup::Lineage;
use quorate_wal::{Goal, Time};

use super::{Plan, PlanError, Planner};
use crate::scan::Scan;
use crate::{Error, Follow};

/// Another history, from the position on where it leaves the followed one.
struct Branch<'a> {
    scan: Scan<'a>,
    fork: Lsn,
    end: Lsn,
    /// Its first and last commit there, if they can be read.
    first: Option<Time>,
    last: Option<Time>,
}

impl<'a> Planner<'a> {
    /// Returns the result for the followed history, unless another history has the target, too.
    pub(super) fn compare_histories(&self, own: Result<Plan, String>) -> Result<Plan, PlanError> {
        let (timeline, mut choices) = (self.scan.lineage.timeline, Vec::new());
        let mut notes = Vec::new();
        for other in &self.catalog.others {
            match self.catalog.follow {
                Follow::Operator(_) => {}
                // The cluster has never had a timeline above its own.
                Follow::Cluster(_) if other.timeline > timeline => notes.push(format!(
                    "another server has written timeline {} into this archive. The restore follows \
                     this cluster's own timeline, {timeline}",
                    other.timeline
                )),
                Follow::Cluster(_) | Follow::Newest => {
                    let branch = self.branch(other)?;
                    if self.is_rival(&branch)? || self.has_target(&branch, own.as_ref().ok())? {
                        choices.push(self.choice(&branch));
                    }
                }
            }
        }
        if choices.is_empty() {
            let mut plan = own.map_err(PlanError::Refused)?;
            plan.notes.extend(notes);
            return Ok(plan);
        }
        let whose = match self.catalog.follow {
            Follow::Cluster(_) => "the cluster's present history",
            Follow::Operator(_) | Follow::Newest => "the newest history",
        };
        let (target, choices) = (self.target(), choices.join("\n"));
        Err(PlanError::Refused(match own {
            Ok(plan) => format!(
                "{target} is ambiguous, because the archive has several histories. Repeat the \
                 command with one of these options:\n  --timeline {timeline}  {whose}, with its \
                 commits up to {}\n{choices}",
                plan.stop.last_commit.unwrap_or(plan.known_current())
            ),
            Err(_) => format!(
                "{target} is not on timeline {timeline}, {whose}. Repeat the command with one of \
                 these options:\n{choices}"
            ),
        }))
    }

    fn branch(&self, lineage: &'a Lineage) -> Result<Branch<'a>, Error> {
        let scan = Scan { lineage, ..self.scan };
        let fork = self.scan.lineage.shared_until(lineage);
        let end = self.catalog.listing.wal.newest(lineage.timeline).unwrap_or_default();
        let (first, last) = (scan.first_commit(fork)?, scan.last_commit(fork..end)?);
        Ok(Branch { scan, fork, end, first, last })
    }

    /// Whether a branch may be the real cluster's: it went on after the newest history had begun.
    /// Only a cluster knows its own timeline.
    fn is_rival(&self, branch: &Branch<'_>) -> Result<bool, Error> {
        let is_before = match self.request.goal {
            Goal::Position(at) => at <= branch.fork,
            Goal::Time(at) => {
                let firsts = [branch.first, self.scan.first_commit(branch.fork)?];
                firsts.into_iter().all(|first| first >= Some(at))
            }
            Goal::End => false,
            // Each history is searched for these.
            Goal::Transaction(_) | Goal::Point(_) => true,
        };
        if self.catalog.follow != Follow::Newest || is_before {
            return Ok(false);
        }
        let head = self.catalog.head.as_ref();
        let wrote_last = head.is_some_and(|head| head.timeline == branch.scan.lineage.timeline);
        let began = self.scan.first_commit(branch.fork)?;
        Ok(wrote_last || (began.is_some() && branch.last > began))
    }

    /// Whether the target means something else on a branch. `own` is its meaning on the followed
    /// history.
    fn has_target(&self, branch: &Branch<'_>, own: Option<&Plan>) -> Result<bool, Error> {
        let is_shared = own.is_some_and(|own| own.moment.at < branch.fork);
        let search = || {
            let goal = self.request.goal.clone();
            Ok::<_, Error>(branch.scan.search(branch.fork..branch.end, goal, branch.fork)?.searched)
        };
        Ok(match self.request.goal {
            Goal::End => false,
            Goal::Position(at) => branch.fork < at && at <= branch.end,
            Goal::Time(_) | Goal::Transaction(_) if is_shared => false,
            Goal::Time(at) => match (branch.last, own) {
                // The branch has a commit before the time that is newer than any of the plan's.
                (Some(last), Some(own)) => branch.first < Some(at) && last > own.known_current(),
                (Some(last), None) => branch.first < Some(at) && last >= at,
                // Without the branch's times, only the place of its fork can tell.
                (None, own) => {
                    let is_unknown = branch.first.is_some() || search()?.last.at < branch.end;
                    is_unknown && own.is_some_and(|own| own.stop.end <= branch.fork)
                }
            },
            Goal::Transaction(_) => search()?.found.is_some(),
            Goal::Point(_) => search()?
                .found
                .is_some_and(|point| point.time > own.and_then(|own| own.moment.time)),
        })
    }

    fn choice(&self, branch: &Branch<'_>) -> String {
        let (timeline, fork) = (branch.scan.lineage.timeline, branch.fork);
        let span = match (branch.first, branch.last) {
            (Some(first), Some(last)) => format!(", with its own commits from {first} to {last}"),
            (None, Some(last)) => format!(", with its own commits up to {last}"),
            (_, None) => String::new(),
        };
        let is_later = matches!(self.request.goal, Goal::Time(at) if branch.last.is_some_and(|last| last < at));
        let without = if is_later { ", and no --to" } else { "" };
        format!("  --timeline {timeline}{without}  the history that leaves it at {fork}{span}")
    }
}
