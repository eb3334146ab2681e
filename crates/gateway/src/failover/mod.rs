//! Handling of clients whose server is lost, fenced or cut off.

pub(crate) mod cancelled_sync_wait;
pub(crate) mod cut_off;
pub(crate) mod fence;
pub(crate) mod lost_transactions;
pub(crate) mod move_to_writer;
pub mod recorded_statements;
pub(crate) mod server_lost;
