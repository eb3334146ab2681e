//! Facts about this host that travel with its heartbeats.

pub(crate) mod alter_system;
pub(crate) mod wraparound;
