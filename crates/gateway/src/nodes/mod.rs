//! The other nodes: what a gateway asks them and does for them.

pub(crate) mod clients;
pub(crate) mod journals;
pub mod lookups;
pub mod outcome;
pub(crate) mod remote;
pub(crate) mod server_messages;
pub mod sessions;
pub(crate) mod spares;
pub(crate) mod stream_header;
pub(crate) mod wal_usage;
pub(crate) mod wal_waits;
