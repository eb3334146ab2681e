//! Simulates whole clusters in one thread, with the real decisions.
//!
//! The code that decides is that of production: `quorate_core`'s nodes, coordinator, replicated
//! state, leases and commit rules. Everything else is simulated and can fail: network, disks,
//! clocks, Raft and PostgreSQL. A history is the life of a cluster under random faults. At its end
//! everything is repaired. The cluster must then serve again, with every acknowledged write. The
//! same seed gives the same history.
//!
//! The design follows the simulators of FoundationDB (Zhou et al., SIGMOD 2021) and TigerBeetle.

mod agent;
mod check;
mod client;
mod disks;
mod event;
mod fate;
mod faults;
mod flaw;
pub mod fresh_reads;
mod history;
mod host;
pub mod pacing;
mod raft;
mod server;
mod trace;
mod wal;
mod world;

pub use flaw::{FLAWS, Flaw};
pub use history::{Outcome, Recipe, play};
pub use trace::Trace;
