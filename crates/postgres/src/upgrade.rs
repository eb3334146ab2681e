//! Servers of another major version, and the checks before an upgrade.

pub(crate) mod after_upgrade;
pub mod rehearsal;
pub mod spare;
pub mod version_check;
