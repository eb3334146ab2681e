//! Regions that all write.

pub(crate) mod metrics;
pub(crate) mod page;
pub(crate) mod routes;
