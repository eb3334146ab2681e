//! Finds the folder in which a database went on, among the folders of one place.
//!
//! ```text
//!   A ── change of the lead ──▶ B ── major upgrade ──▶ B-pg18-1f2e3d4c
//! ```
//!
//! Timelines only grow along such a succession, so they order its folders. A folder that its cluster
//! has merely left, as by `quorate recover`, has no successor: the new folder may be a copy's.

use std::fmt;

use super::BackupId;
use crate::TimelineId;
use crate::because::list;
use crate::limits::BACKUP_CLOCKS_APART_MS;
use crate::state::{Claim, WallMillis, cluster_of, is_of_upgrade};

/// What a folder shows of its place in a succession.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outline {
    /// The folder's name.
    pub folder: String,
    /// The name that its cluster gave it. An operator's copy may have another.
    pub given_name: String,
    /// Its newest timeline with WAL.
    pub timeline: TimelineId,
    /// Its last sign of life.
    pub written: Option<WallMillis>,
    /// Its oldest backup.
    pub first_backup: Option<BackupId>,
    /// Its `superseded.json`.
    pub claim: Option<Claim>,
}

/// Why a folder lacks its database's later commits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ending {
    /// The cluster with this ID has taken the lead.
    Lead(String),
    /// The cluster has changed its major version, and moved to this folder.
    Upgrade(String),
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lead(cluster) => write!(f, "cluster {cluster} has taken the lead"),
            Self::Upgrade(folder) => write!(f, "a major upgrade has begun folder {folder}"),
        }
    }
}

impl Outline {
    /// The ID of the folder's cluster.
    pub fn cluster(&self) -> &str {
        cluster_of(&self.given_name)
    }

    /// Why the folder is superseded. `None`: nothing in these folders shows that.
    pub fn ending(&self, all: &[Self]) -> Option<Ending> {
        // A cluster that takes the lead back begins a timeline above the claim's.
        let claim = self.claim.as_ref().filter(|claim| claim.timeline >= self.timeline);
        let claim = claim.filter(|claim| claim.cluster != self.cluster());
        // A follower that has missed the upgrade may have forced the lead with the former version.
        let is_newer = |next: &&Self| claim.is_none_or(|claim| claim.timeline < next.timeline);
        match self.upgrade(all).filter(is_newer) {
            Some(next) => Some(Ending::Upgrade(next.folder.clone())),
            None => claim.map(|claim| Ending::Lead(claim.cluster.clone())),
        }
    }

    /// The folders that this one's cluster has begun by switches of its major version, oldest first.
    pub fn upgrades<'a>(&self, all: &'a [Self]) -> impl Iterator<Item = &'a Self> {
        std::iter::successors(self.upgrade(all), |folder| folder.upgrade(all))
    }

    fn upgrade<'a>(&self, all: &'a [Self]) -> Option<&'a Self> {
        let later = self.later(self.cluster(), all);
        let upgraded =
            later.filter(|next| is_of_upgrade(&next.given_name) && self.ended_before(next));
        upgraded.min_by_key(|next| next.timeline)
    }

    /// The folder with the database's newest commits, which may be this one.
    ///
    /// # Errors
    /// A clause about why that folder is not known.
    pub fn newest<'a>(&'a self, all: &'a [Self]) -> Result<&'a Self, String> {
        let mut at = self;
        while let Some(ending) = at.ending(all) {
            let cluster = match &ending {
                Ending::Lead(cluster) => cluster,
                Ending::Upgrade(_) => at.cluster(),
            };
            let later: Vec<_> = at.later(cluster, all).collect();
            let Some(last) = later.iter().max_by_key(|it| (it.timeline, it.written)) else {
                return Err(format!("no folder there has the later WAL of cluster {cluster}"));
            };
            if later.iter().any(|other| other.folder != last.folder && !other.ended_before(last)) {
                let folders = list(later.iter().map(|it| &it.folder));
                return Err(format!("copies of cluster {cluster} went on in {folders}"));
            }
            at = last;
        }
        Ok(at)
    }

    /// A cluster's folders that have a later timeline than this one.
    fn later<'a>(&self, cluster: &str, all: &'a [Self]) -> impl Iterator<Item = &'a Self> {
        all.iter().filter(move |it| it.cluster() == cluster && it.timeline > self.timeline)
    }

    /// False if both folders were in use at once, and so belong to two copies of a cluster.
    fn ended_before(&self, next: &Self) -> bool {
        let both = self.written.zip(next.first_backup);
        both.is_none_or(|(at, first)| at <= first.unix_seconds() * 1000 + BACKUP_CLOCKS_APART_MS)
    }
}

/// The folder to which all these folders lead, if they are one database's succession.
pub fn newest_of_all(all: &[Outline]) -> Option<&Outline> {
    let newest = all.first()?.newest(all).ok()?;
    all.iter().all(|folder| folder.newest(all) == Ok(newest)).then_some(newest)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A folder that was in use from one hour to another.
    fn folder(name: &str, timeline: u32, (from, to): (u64, u64)) -> Outline {
        Outline {
            folder: name.to_owned(),
            given_name: name.to_owned(),
            timeline: TimelineId(timeline),
            written: Some(to * 3_600_000),
            first_backup: Some(BackupId::at(from * 3600)),
            claim: None,
        }
    }

    fn lost(folder: Outline, to: &str, timeline: u32) -> Outline {
        let (cluster, timeline) = (to.to_owned(), TimelineId(timeline));
        let claim = Claim { cluster, number: 1, timeline, gateways: Vec::new() };
        Outline { claim: Some(claim), ..folder }
    }

    /// Where the first folder leads.
    fn newest(all: &[Outline]) -> String {
        all[0].newest(all).map_or_else(|why| why, |it| it.folder.clone())
    }

    #[test]
    fn a_succession_leads_over_changes_of_the_lead_moves_and_upgrades() {
        let all = [
            lost(folder("a", 2, (0, 1)), "b", 2),
            folder("b", 3, (1, 2)),
            lost(folder("b-pg18-01", 4, (2, 3)), "c", 105),
            folder("c-0a", 106, (3, 4)),
        ];
        assert_eq!(newest(&all), "c-0a");
        assert_eq!(newest_of_all(&all), all.last());
        assert_eq!(all[1].ending(&all), Some(Ending::Upgrade("b-pg18-01".to_owned())));
        assert_eq!(newest(&all[..3]), "no folder there has the later WAL of cluster c");
        let stranger = [folder("z", 900, (0, 9))];
        assert_eq!(newest_of_all(&[&all[..], &stranger].concat()), None);
    }

    #[test]
    fn a_claim_ends_when_the_folder_has_wal_of_a_later_lead() {
        let b = lost(folder("b", 3, (1, 2)), "a", 3);
        let back = [lost(folder("a", 4, (0, 3)), "b", 2), b.clone()];
        assert_eq!(newest_of_all(&back), back.first());
        let unarchived = [lost(folder("a", 2, (0, 1)), "b", 2), b];
        assert_eq!(newest(&unarchived), "no folder there has the later WAL of cluster a");
    }

    #[test]
    fn a_lead_that_was_forced_with_the_former_version_supersedes_the_upgrade() {
        let all = [
            lost(folder("a", 2, (0, 1)), "b", 202),
            lost(folder("a-pg18-01", 3, (1, 2)), "b", 202),
            lost(folder("a-pg16-02", 4, (2, 3)), "b", 202),
            folder("b", 203, (3, 4)),
        ];
        assert_eq!(all[0].ending(&all), Some(Ending::Lead("b".to_owned())));
        assert_eq!(newest_of_all(&all), all.last());
        assert!(all[0].upgrades(&all).eq(&all[1..3]));
    }

    #[test]
    fn a_copy_of_a_cluster_is_no_successor() {
        assert_eq!(newest(&[folder("a", 2, (0, 1)), folder("a-0a", 1003, (1, 2))]), "a");
        assert_eq!(newest(&[folder("a", 2, (0, 9)), folder("a-pg18-01", 1004, (2, 3))]), "a");
        let a = lost(folder("a", 2, (0, 1)), "b", 2);
        let moved = [a.clone(), folder("b", 3, (1, 2)), folder("b-0a", 3, (2, 3))];
        assert_eq!(newest(&moved), "b-0a");
        let copied = [a, folder("b", 3, (1, 9)), folder("b-0a", 1004, (2, 3))];
        assert!(newest(&copied).starts_with("copies of cluster b went on"));
    }
}
