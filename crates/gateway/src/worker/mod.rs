//! A thread of the gateway: it follows the cluster, opens connections for its pools, and can reach
//! each of its clients by a handle.

pub(crate) mod answers;
pub(crate) mod application_name;
pub(crate) mod cancel;
pub(crate) mod catalog_reads;
pub(crate) mod clients;
pub(crate) mod connect;
pub(crate) mod connect_privilege;
pub(crate) mod console_command;
pub(crate) mod cut_off;
pub(crate) mod drain;
pub(crate) mod evict;
pub(crate) mod follower;
pub(crate) mod former_passwords;
pub(crate) mod handle;
mod login_trigger;
pub(crate) mod pulse;
pub(crate) mod readings;
pub(crate) mod replay;
pub(crate) mod server_connection;
pub(crate) mod setup;
pub(crate) mod shared;
pub(crate) mod signal;
pub(crate) mod thread;
pub(crate) mod vacate;
