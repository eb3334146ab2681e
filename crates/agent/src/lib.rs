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

mod assembly;
pub mod database;
pub mod features;
mod hooks;
pub mod node;
pub mod run;
pub mod shared;
pub mod term;
pub mod wal;

pub use assembly::Agent;
pub use database::Database;
pub use node::{Node, Order, Parts};
