//! Replication slots, and the disk that holds their WAL.

pub(crate) mod page;
pub(crate) mod routes;
