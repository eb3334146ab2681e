//! Handling of clients whose server is lost, fenced or cut off.

pub(crate) mod cut_off;
pub(crate) mod follower;
pub(crate) mod lost_transactions;
pub(crate) mod move_to_writer;
pub(crate) mod repeated_read;
pub(crate) mod server_lost;
