//! The processes of a server: their start, their end, their log and their progress.

pub(crate) mod activity;
pub(crate) mod crashes;
pub(crate) mod directory_lock;
pub(crate) mod exit_reason;
pub mod group_sockets;
pub(crate) mod log_pipe;
pub(crate) mod log_rotation;
pub(crate) mod log_writer;
pub(crate) mod postmaster_death;
pub(crate) mod recent_log;
pub(crate) mod server;
pub(crate) mod supervisor;
pub(crate) mod suspect_pages;
pub(crate) mod work;
