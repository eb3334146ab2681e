//! Rows that collide in a unique key: the row with the smaller primary key is visible.
//!
//! The other row is parked. It keeps its version, receives further changes, and is placed again
//! regularly. Regions therefore end with the same visible rows in any order of arrival.
//!
//! A parked *twin* states the same fact as the visible row. It must not return when an application
//! ends that fact, so it is discarded.

use quorate_core::Because;

use super::{Row, Version};

/// Where a row goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// The row becomes visible, and all colliding rows are parked.
    Visible,
    /// The row is parked behind the colliding row at this place.
    Parked(usize),
}

/// Places a row. `is_smaller` has an entry for each visible row that collides with it: whether that
/// row has the smaller primary key.
pub fn place(is_smaller: impl IntoIterator<Item = bool>) -> Placement {
    is_smaller.into_iter().position(|smaller| smaller).map_or(Placement::Visible, Placement::Parked)
}

/// Why a row is parked.
pub fn explain() -> Because {
    Because::new("unique", "a row with a smaller primary key has the same unique value")
}

/// Whether two rows are equal but for the places of a generated key.
pub fn are_twins(one: &Row, other: &Row, generated: &[usize]) -> bool {
    !generated.is_empty()
        && (0..one.len()).all(|at| generated.contains(&at) || one.get(at) == other.get(at))
}

/// The version of a discarded row's tombstone. It ends only that row: any later change of the key wins.
pub fn discarded(row: &Version) -> Version {
    Version { at: row.at + 1, region: row.region.clone() }
}
