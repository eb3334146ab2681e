//! The loop of a node: gather facts, decide in pure code, perform the actions.
//!
//! ```text
//! consensus ─┐                                   ┌─▶ database (server, relays)
//! heartbeats ┼─▶ gather ─▶ core::node::decide ─▶ perform ─▶ gate, aggregator, tunnels
//! server ────┘                                   └─▶ consensus (proposals)
//! ```
//!
//! Invariants: `core` makes the decisions. A promise is on disk before the node reports anything
//! about its term. The gate is closed before the node reports that it gives up its term.

pub mod alerts;
mod analyze;
pub mod backup;
pub mod coordinator;
pub mod database;
mod delayed_copy;
mod dial_ahead;
pub mod disk_mark;
pub mod drain;
pub mod durable_file;
mod failback;
pub mod fitness;
pub mod follow;
pub mod health;
pub mod idle;
pub mod lag;
pub mod limits;
mod marker;
mod new_data;
pub mod node;
mod overlap;
mod pacing;
pub mod perform;
pub mod progress;
pub mod promise;
pub mod records;
pub mod regions;
pub mod rehearsal;
mod replay_conflicts;
pub mod run;
#[cfg(feature = "sabotage")]
pub mod sabotage;
pub mod slots;
pub mod spare;
pub mod subscriptions;
pub mod switchover;
pub mod symptoms;
pub mod validation;
pub mod visible_commits;
pub mod wal_feed;
mod wal_thread;
pub mod wal_tunnel;
pub mod warm;
pub mod while_writer;
pub mod writer_term;

pub use database::Database;
pub use node::{Node, Order, Parts};
