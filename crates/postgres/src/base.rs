//! What all other layers use: errors, limits, a server's options, files and child processes.

pub(crate) mod deathsig;
pub(crate) mod environment;
pub(crate) mod error;
pub(crate) mod file_systems;
pub(crate) mod files;
pub(crate) mod install;
pub mod limits;
pub(crate) mod options;
pub(crate) mod outgoing_ports;
pub(crate) mod preload;
pub(crate) mod procfs;
pub(crate) mod staging;
pub(crate) mod target;
pub(crate) mod tool;

pub(crate) use error::Error;
pub(crate) use options::{ServerOptions, User};

/// The role that Quorate itself logs in as.
pub const ROLE: &str = "quorate";

/// The superuser that `initdb` creates. Quorate uses it only for what an operator requested, and
/// where role `quorate` lacks the right.
pub const SUPERUSER: &str = "postgres";

/// The port in the name of every unix socket; no TCP port is ever opened.
pub const PORT: u16 = 5432;
