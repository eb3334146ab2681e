//! Everything that a restore must know about an archive before it reads any WAL.
//!
//! An archive has several histories once a cluster has given up commits, by `restore --replace` or
//! by a failover with loss, or once another server has written into it:
//!
//! ```text
//!   timeline 2 ──────┬────────────▶ given up
//!                    └─ timeline 13 ───────────▶ the cluster's present
//! ```

use quorate_core::authority::Authority;
use quorate_core::backup::{Head, History, Lineage, Listing, Object, Segment, own_timeline};
use quorate_core::{Lsn, TimelineId};
use quorate_wal::Time;

use crate::{Error, RestorePoint, Store, head, lineage, listing, points, settle};

/// Which history a restore follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Follow {
    /// The one that an operator named. Targets are then never ambiguous.
    Operator(TimelineId),
    /// That of a running cluster.
    Cluster(TimelineId),
    /// The one with the highest timeline: no cluster can be asked.
    Newest,
}

/// A promise that the archive has every commit before a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Complete {
    /// The time.
    pub until: Time,
    /// The end of the WAL with those commits.
    pub end: Lsn,
}

/// The contents of an archive, seen from one history.
#[derive(Debug, Clone)]
pub struct Catalog {
    /// Backups and WAL. Its lineage is the history that is followed.
    pub listing: Listing,
    /// How that history was chosen.
    pub follow: Follow,
    /// The other histories, newest first.
    pub others: Vec<Lineage>,
    /// The recorded restore points of all histories, newest first.
    pub points: Vec<RestorePoint>,
    /// The cluster's last sign of life.
    pub head: Option<Head>,
    /// The latest promise about the followed history.
    pub complete: Option<Complete>,
}

/// Reads an archive, and follows its newest history.
///
/// # Errors
/// Those of [`listing`].
pub fn catalog(store: &dyn Store) -> Result<Catalog, Error> {
    // The head comes first, so that the listing has all WAL that the head promises.
    let head = match head(store) {
        Err(Error::Damaged { .. }) => None,
        head => head?,
    };
    let (listing, points) = (settle(store, listing(store)?)?, points(store)?);
    let (follow, others) = (Follow::Newest, Vec::new());
    Catalog { listing, follow, others, points, head, complete: None }.following(store, follow)
}

impl Catalog {
    /// Follows another history, whose timeline must have WAL in the archive.
    ///
    /// # Errors
    /// [`Error::Store`], [`Error::Damaged`].
    pub fn following(mut self, store: &dyn Store, follow: Follow) -> Result<Self, Error> {
        if let Follow::Operator(timeline) | Follow::Cluster(timeline) = follow
            && timeline != self.listing.lineage.timeline
        {
            self.listing.lineage = lineage(store, timeline)?;
        }
        let Listing { wal, lineage: own, .. } = &self.listing;
        let mut others: Vec<Lineage> = Vec::new();
        for timeline in wal.timelines().into_iter().rev() {
            let end = wal.newest(timeline).unwrap_or_default();
            if !others.iter().chain([own]).any(|history| history.holds(timeline, end)) {
                others.push(lineage(store, timeline)?);
            }
        }
        let promise =
            |head: &Head| Complete { until: Time::from_millis(head.complete_until), end: head.end };
        let complete = self.head.as_ref().filter(|head| head.timeline == own.timeline).map(promise);
        Ok(Self { follow, others, complete, ..self })
    }

    /// Follows the history of the cluster with this record, if the archive has any WAL of it.
    /// Backups of later timelines belong to another copy of the cluster, and are left out.
    ///
    /// # Errors
    /// [`Error::Store`], [`Error::Damaged`].
    pub fn of_cluster(mut self, store: &dyn Store, cluster: &Authority) -> Result<Self, Error> {
        self.listing.backups.retain(|backup| backup.timeline <= cluster.timeline_max);
        match own_timeline(cluster, &self.listing.wal) {
            Some(own) => self.following(store, Follow::Cluster(own)),
            None => Ok(self),
        }
    }

    /// Where the followed history ends, even if the archive has lost its last WAL.
    pub fn end(&self) -> Lsn {
        let listed = self.listing.wal.end(&self.listing.lineage);
        listed.max(self.complete.map(|complete| complete.end)).unwrap_or_default()
    }

    /// All histories, the followed one first.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn histories(&self, store: &dyn Store) -> Result<Vec<History>, Error> {
        let Listing { wal, lineage: own, record, .. } = &self.listing;
        let describe = |history: &Lineage| {
            let (timeline, size) = (history.timeline, record.segment_bytes);
            let end = wal.newest(timeline).unwrap_or_default();
            let last = Object::Whole(Segment::at(timeline, Lsn(end.0.saturating_sub(1)), size));
            let last = last.name(size);
            let stored = store.list(last.rsplit_once('/').map_or("", |(folder, _)| folder))?;
            let archived = stored.iter().map(|found| found.modified).max();
            let fork = (history != own).then(|| own.shared_until(history));
            Ok(History { timeline, fork, end, archived })
        };
        [own].into_iter().chain(&self.others).map(describe).collect()
    }
}
