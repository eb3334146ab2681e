//! Sockets, and the bytes that wait to be read or written.

pub(crate) mod address;
pub(crate) mod buffered_socket;
pub(crate) mod local_socket;
pub(crate) mod socket;
pub mod tls;
pub(crate) mod wakeup;
