//! The answers for clients whose server is lost, or that get none.

pub(crate) mod closing;
pub(crate) mod crash;
pub(crate) mod no_server;
pub(crate) mod read_only_block;
pub(crate) mod repeated_read;
pub(crate) mod server_lost;
pub(crate) mod single_write;
