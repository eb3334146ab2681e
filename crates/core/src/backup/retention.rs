//! Which backups and which WAL are no longer needed.
//!
//! Invariant: after any part of the removals, in their order, every moment of the last `keep_days` can be
//! restored that could be restored before.

use std::collections::BTreeSet;

use super::restore::{Usable, usable};
use super::{BackupId, BackupRecord, BackupSpec, Kind, Listing, Object, chain, utc};
use crate::Lsn;
use crate::because::Because;
use crate::limits::{BACKUP_CLOCKS_APART_MS, BACKUP_FULL_LEAST, BACKUP_UNFINISHED_MS};
use crate::state::WallMillis;

/// Expired objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    /// The objects, in the order in which they must go. Some may be gone already.
    pub objects: Vec<Object>,
    /// The reason for the removal.
    pub because: Because,
}

/// The backups and WAL that must stay.
struct Needed {
    backups: BTreeSet<BackupId>,
    /// The WAL from here on.
    wal_from: Lsn,
    /// WAL of backups that are kept for themselves.
    wal_of_kept: Vec<(Lsn, Lsn)>,
}

/// Which backups and which WAL are no longer needed, in the order in which they must be removed.
///
/// # Errors
/// Why nothing may be removed at all.
pub fn retain(
    listing: &Listing,
    spec: &BackupSpec,
    now: WallMillis,
) -> Result<Vec<Removal>, Because> {
    let days = spec.keep_days;
    let window = now.saturating_sub(u64::from(days) * 86_400_000 + BACKUP_CLOCKS_APART_MS);
    let usable = usable(listing);
    let held = |why: String| {
        Err(Because::new("retention-held", format!("Quorate removes nothing: {why}")))
    };
    if let Some(id) = listing.unreadable.first() {
        return held(format!(
            "this node cannot read a .json file of backup {id}. Upgrade Quorate if a newer version \
             wrote the file, or remove that backup's directory"
        ));
    }
    let Some(newest) = usable.iter().map(|b| b.record.ended).max() else {
        return held("the archive has no backup that you can restore".to_owned());
    };
    if newest < window {
        let at = utc(newest);
        return held(format!("the newest backup dates from {at}, more than {days} days ago"));
    }
    if let Some(later) = listing.backups.iter().find(|b| b.ended > now + BACKUP_CLOCKS_APART_MS) {
        let (id, at, now) = (later.id, utc(later.ended), utc(now));
        return held(format!("backup {id} ended at {at}, and this node's clock shows {now}"));
    }
    let needed = match Needed::of(listing, &usable, window, now) {
        Ok(needed) => needed,
        Err(at) => {
            return held(format!("WAL is missing from {at} on, after a backup that must stay"));
        }
    };
    let mut removals = Vec::new();
    for backup in listing.backups.iter().filter(|b| !needed.backups.contains(&b.id)) {
        let text = format!("backup {} ended more than {days} days ago", backup.id);
        let because = Because::new("retention", text);
        removals.push(Removal { objects: objects(backup), because });
    }
    removals.extend(interrupted(listing, now));
    removals.extend(wal(listing, &needed));
    Ok(removals)
}

impl Needed {
    /// Fails with the begin of a gap in the WAL that must stay.
    fn of(
        listing: &Listing,
        usable: &[Usable<'_>],
        window: WallMillis,
        now: WallMillis,
    ) -> Result<Self, Lsn> {
        // The first moments of the window need a backup that ended before it.
        let is_before = |b: &&Usable<'_>| b.record.ended < window;
        let is_full = |b: &&Usable<'_>| b.record.kind == Kind::Full;
        let first_day = usable.iter().rfind(is_before);
        let full = usable.iter().rev().filter(is_full).take(BACKUP_FULL_LEAST);
        let roots: Vec<&Usable<'_>> = first_day.into_iter().chain(full).collect();
        let recent = |id: BackupId, ended: WallMillis| {
            ended >= window || roots.iter().any(|b| b.record.id == id)
        };
        let newest = listing.wal.runs(&listing.lineage).last().map(|(_, end)| *end);
        let in_window = |b: &&Usable<'_>| recent(b.record.id, b.record.ended);
        if let Some(short) = usable.iter().filter(in_window).map(|b| b.until).min()
            && Some(short) < newest
        {
            return Err(short);
        }
        let is_kept = |b: &BackupRecord| {
            listing.kept.get(&b.id).is_some_and(|kept| kept.until.is_none_or(|until| until >= now))
        };
        let mut needed =
            Self { backups: BTreeSet::new(), wal_from: Lsn(u64::MAX), wal_of_kept: Vec::new() };
        for backup in &listing.backups {
            if recent(backup.id, backup.ended) {
                needed.wal_from = needed.wal_from.min(backup.from);
            } else if is_kept(backup) {
                needed.wal_of_kept.push((backup.from, backup.to));
            } else {
                continue;
            }
            needed.backups.insert(backup.id);
            needed.backups.extend(chain(listing, backup).into_iter().flatten().map(|b| b.id));
        }
        Ok(needed)
    }
}

/// The files of a backup. The record comes first, because a backup without it no longer counts.
fn objects(backup: &BackupRecord) -> Vec<Object> {
    let part = |file: &String| Object::Part { backup: backup.id, file: file.clone() };
    let last = [Object::Kept(backup.id), Object::Begun(backup.id)];
    [Object::Record(backup.id)]
        .into_iter()
        .chain(backup.files.keys().map(part))
        .chain(last)
        .collect()
}

/// Interrupted backups, never a running one. Only one backup runs at a time, so a later complete
/// backup proves that an older one never ends.
fn interrupted(listing: &Listing, now: WallMillis) -> impl Iterator<Item = Removal> + '_ {
    let newest = listing.backups.last().map(|b| b.id);
    let is_over = move |id: BackupId| {
        newest.is_some_and(|newest| id < newest)
            && id.unix_seconds() * 1000 + BACKUP_UNFINISHED_MS < now
    };
    listing.unfinished.iter().filter(move |(id, _)| is_over(**id)).map(|(id, objects)| Removal {
        objects: objects.clone(),
        because: Because::new("retention", format!("backup {id} was interrupted")),
    })
}

fn wal(listing: &Listing, needed: &Needed) -> Option<Removal> {
    let size = listing.record.segment_bytes;
    let number = |at: Lsn| at.0 / size;
    let first = number(needed.wal_from);
    let is_needed = |n: u64| {
        let of = |(from, to): &(Lsn, Lsn)| (number(*from)..=number(*to)).contains(&n);
        n >= first || needed.wal_of_kept.iter().any(of)
    };
    let all = listing.wal.objects().into_iter();
    // Later timelines are another cluster's, whose backups this listing does not show.
    let own = all.filter(|(segment, _)| segment.timeline <= listing.lineage.timeline);
    let unneeded = own.filter(|(segment, _)| !is_needed(segment.number));
    let objects: Vec<Object> = unneeded.flat_map(|(_, objects)| objects).collect();
    let text = format!("no backup needs the WAL before {}", needed.wal_from);
    (!objects.is_empty()).then(|| Removal { objects, because: Because::new("retention", text) })
}
