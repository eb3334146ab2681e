//! Messages between a client and its server, in both directions.

pub(crate) mod fast_path;
pub(crate) mod message_group;
mod own_answers;
pub(crate) mod own_statements;
pub(crate) mod pending_answers;
mod prelude;
pub(crate) mod process_ids;
pub(crate) mod quorum_wait;
pub(crate) mod result_limits;
pub(crate) mod server_messages;
pub(crate) mod stand_in;
mod statement_effects;
pub(crate) mod to_server;
pub(crate) mod transaction;
mod transaction_id;
