//! The parts of Quorate that a cluster may use or not.

pub(crate) mod backups;
pub(crate) mod regions;
pub(crate) mod slots;
pub(crate) mod tables;
