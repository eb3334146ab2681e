//! A running node: its start, its ports, the HTTP API, the web page, alerts and drills.
//!
//! The crate wires the agent, the gateway and the subsystems together. It decides nothing about
//! the writer or about commits: `core` does.

mod clock_sync;
pub mod config;
mod context;
pub mod database;
mod drain;
pub mod drill;
mod exposition;
pub mod hand_back;
pub mod hidden_values;
mod host_load;
pub mod host_needs;
pub mod join;
mod ldap;
pub mod link_port;
pub mod lock;
pub mod log;
mod markup;
mod memo;
pub mod metrics;
mod mounts;
pub mod notify;
pub mod offline;
mod page;
pub mod peers;
mod ports;
mod postgres_log;
mod probes;
pub mod random;
pub mod reachable;
mod routes;
mod settings_check;
pub mod start;
mod subsystems;
mod superseded;
mod supervision;
pub mod take_over;
pub mod text_file;
pub mod tls;
mod traffic;
pub mod web;
mod world;

pub use page::headline;
