//! The loop of a node: gather facts, decide in pure code, perform the actions.
//!
//! ```text
//! consensus ─┐                                   ┌─▶ database (server, relays)
//! heartbeats ┼─▶ gather ─▶ core::node::decide ─▶ perform ─▶ gate, aggregator, tunnels
//! server ────┘                                   └─▶ consensus (proposals)
//! ```
//!
//! The modules are layers, lowest first: [`shared`], [`database`], [`node`], [`wal`], `hooks`,
//! [`term`], [`run`], [`features`], and `assembly` with the [`Agent`]. ARCHITECTURE.md draws them.
//!
//! Invariants: `core` makes the decisions. A promise is on disk before the node reports anything
//! about its term. The gate is closed before the node reports that it gives up its term.
//!
//! # Where to start reading
//!
//! Paths with `src/` are below `crates/`, and the others are in this crate.
//!
//! - Slow lines and disks: `features/symptoms.rs` → `core/src/slowness.rs`; in Raft,
//!   `consensus/src/runtime.rs` → `consensus/src/peers.rs`, `consensus/src/contact.rs`,
//!   `consensus/src/campaign.rs`
//! - The writer's return to a preferred node: `features/failback.rs` → `core/src/failback.rs`
//! - An idle node: `tasks/src/ticks.rs`, `shared/idle.rs`
//! - The term's first commit, and Quorate's own row: `term/marker.rs` →
//!   `postgres/src/sql/marker.rs`, `postgres/src/sql/own_row.rs`
//! - Unlogged tables over a restart: `database/directory/unlogged.rs` →
//!   `postgres/src/datadir/unlogged_files.rs`
//! - A full disk: `features/slots/disk_watch.rs` → `core/src/slots/disk.rs`,
//!   `core/src/write_stop.rs`
//! - Space for a copy: `run/copy_space.rs` → `core/src/copy_space.rs`,
//!   `postgres/src/transfer/space.rs`
//! - A node from the archive: `run/new_data.rs` → `features/backup/seed.rs` →
//!   `core/src/backup/seed.rs`
//! - A cluster that follows: `features/follow.rs` → `core/src/node/follower.rs`
//! - What travels to a follower: `features/follow/mirror.rs` → `core/src/state/mirror.rs` →
//!   `core/src/state/follower_document.rs`; `features/follow/slots.rs`
//! - A change of the lead: `server/src/subsystems/follow/lead.rs` → `features/follow/give.rs` →
//!   `core/src/state/lead.rs`
//! - Hosts that differ: `features/fitness.rs` → `postgres/src/sql/host_needs.rs`;
//!   `core/src/fitness.rs` → `core/src/admission.rs`; at a join, `server/src/host_needs.rs`
//! - Half-dead hosts: `features/symptoms.rs` → `core/src/findings/symptoms.rs`;
//!   `database/answers.rs` → `core/src/silent_server.rs`
//! - Users' subscriptions: `features/subscriptions.rs` → `features/subscriptions/judge.rs`;
//!   `shards/src/moves.rs`
//! - Settings that fit the host: `postgres/src/datadir/host.rs` → `core/src/sizing.rs` →
//!   `core/src/defaults.rs` → `database/settings.rs`
//! - A warm successor: `features/warm.rs` → `postgres/src/sql/buffers.rs`,
//!   `postgres/src/datadir/page_cache.rs`; `features/analyze.rs` → `postgres/src/sql/analyze.rs`
//! - Slots and disk space: `features/slots.rs` → `core/src/slots/`
//! - Slots through a change of writer: `core/src/slots/anchor.rs` → `features/slots/anchor/` →
//!   `postgres/src/sql/anchor/`
//! - Replication lag: `features/lag.rs` → `core/src/contract.rs`
//! - The forecast and pacing: `features/pacing.rs` → `core/src/replay/` →
//!   `gateway/src/client/pacing.rs`; `core/src/forecast.rs`
//! - A switchover: `term/switchover.rs` → `term/drain.rs` → `term/last_wal.rs`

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
