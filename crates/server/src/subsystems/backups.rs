//! The archive of WAL, backups and restores.

pub(crate) mod metrics;
pub(crate) mod page;
pub(crate) mod routes;
