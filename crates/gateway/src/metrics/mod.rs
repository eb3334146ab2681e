//! The gateway's counters and timings.

pub(crate) mod counters;
pub(crate) mod latency;
pub(crate) mod route;
pub(crate) mod stats;
