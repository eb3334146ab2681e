//! Servers that replay WAL up to a recovery target, beside a node or in place of its data.

pub(crate) mod fetched_wal;
pub mod interrupted_restore;
pub(crate) mod point_in_time;
pub(crate) mod recovery;
pub mod replacement;
