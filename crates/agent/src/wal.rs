//! WAL between nodes: a standby's stream, the sender's tunnels, and the overlapped flush.

pub(crate) mod compression;
pub(crate) mod dial_ahead;
pub mod feed;
pub(crate) mod overlap;
pub(crate) mod thread;
pub mod tunnel;
