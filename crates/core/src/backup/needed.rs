//! Which backups an archive must have, and why.
//!
//! Weeks, months and years count only if they have a backup. So neither a pause of the cluster nor a
//! clock that jumps ahead can expire all of them.

use std::collections::BTreeMap;
use std::fmt;

use super::restore::usable;
use super::{BackupId, BackupRecord, BackupSpec, Kind, Listing, chain};
use crate::limits::{BACKUP_CLOCKS_APART_MS, BACKUP_FULL_LEAST};
use crate::state::WallMillis;
use crate::{Lsn, calendar};

/// Why a backup stays.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// A restore of one of the last so many days needs it.
    Days(u16),
    /// It is one of the newest full backups.
    Full,
    /// It is the first of a week, a month or a year: the kind, and the period's name.
    First(&'static str, String),
    /// An operator keeps it, for this reason.
    Kept(String),
    /// A backup that stays builds on it.
    Parent,
}

/// The reasons of each backup that stays.
pub type Reasons = BTreeMap<BackupId, Vec<Reason>>;

impl Reason {
    /// Whether all WAL after the backup stays, too.
    pub(super) fn needs_later_wal(&self) -> bool {
        matches!(self, Self::Days(_) | Self::Full)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Days(1) => write!(f, "the last day"),
            Self::Days(days) => write!(f, "the last {days} days"),
            Self::Full => write!(f, "the newest full backups"),
            Self::First(kind, period) => write!(f, "{kind} {period}"),
            Self::Kept(because) => write!(f, "kept: {because}"),
            Self::Parent => write!(f, "a later incremental backup"),
        }
    }
}

/// The earliest moment that must stay restorable.
pub(super) fn window(spec: &BackupSpec, now: WallMillis) -> WallMillis {
    now.saturating_sub(u64::from(spec.keep_days) * 86_400_000 + BACKUP_CLOCKS_APART_MS)
}

/// The backups that must stay.
pub fn reasons(listing: &Listing, spec: &BackupSpec, now: WallMillis) -> Reasons {
    let (usable, window) = (usable(listing), window(spec, now));
    let newest_first = || usable.iter().rev().map(|backup| backup.record);
    // The first moments of the window need a backup that ended before it.
    let first_day = newest_first().find(|backup| backup.ended < window);
    let mut all = Reasons::new();
    for backup in listing.backups.iter().filter(|it| it.ended >= window).chain(first_day) {
        all.insert(backup.id, vec![Reason::Days(spec.keep_days)]);
    }
    for backup in newest_first().filter(|it| it.kind == Kind::Full).take(BACKUP_FULL_LEAST) {
        all.entry(backup.id).or_insert(vec![Reason::Full]);
    }
    for (id, reasons) in periodic(listing, spec) {
        all.entry(id).or_default().extend(reasons);
    }
    for backup in &listing.backups {
        let kept = listing.kept.get(&backup.id);
        if let Some(kept) = kept.filter(|kept| kept.until.is_none_or(|until| until >= now)) {
            all.entry(backup.id).or_default().push(Reason::Kept(kept.because.clone()));
        }
    }
    let staying: Vec<_> = listing.backups.iter().filter(|it| all.contains_key(&it.id)).collect();
    for parent in staying.into_iter().filter_map(|backup| chain(listing, backup)).flatten() {
        all.entry(parent.id).or_insert(vec![Reason::Parent]);
    }
    all
}

/// The first restorable backup of each of the newest weeks, months and years in UTC. A week begins on
/// Monday.
fn periodic(listing: &Listing, spec: &BackupSpec) -> Reasons {
    let kinds = [
        ("weekly", spec.keep_weekly, "%G-W%V"),
        ("monthly", spec.keep_monthly, "%Y-%m"),
        ("yearly", spec.keep_yearly, "%Y"),
    ];
    let (restorable, mut all) = (super::restorable_backups(listing), Reasons::new());
    for (kind, count, format) in kinds {
        let period = |id: &BackupId| (calendar::format(id.unix_seconds() * 1000, format), *id);
        // Of equal keys, the last one stays.
        let firsts: BTreeMap<String, BackupId> = restorable.iter().rev().map(period).collect();
        for (period, id) in firsts.into_iter().rev().take(count.unwrap_or(0).into()) {
            all.entry(id).or_default().push(Reason::First(kind, period));
        }
    }
    all
}

/// Whether a backup with these reasons stays without the WAL after its end.
pub fn is_alone(reasons: &[Reason]) -> bool {
    !reasons.is_empty() && !reasons.iter().any(Reason::needs_later_wal)
}

/// The first and the last position of the WAL that stays for a backup with these reasons.
pub(super) fn wal_of(backup: &BackupRecord, reasons: &[Reason]) -> Option<(Lsn, Lsn)> {
    match reasons {
        [] | [Reason::Parent] => None,
        _ if is_alone(reasons) => Some((backup.from, backup.to)),
        _ => Some((backup.from, Lsn(u64::MAX))),
    }
}
