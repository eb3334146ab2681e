//! Quorum tables: each item has N copies, W confirm a write, and R answer a read. There is no
//! leader, and items never pass through consensus or PostgreSQL.
//!
//! ```text
//! application ─▶ api ─▶ coordinator ─▶ transport ─▶ replica (N nodes) ─▶ engine
//!                            ▲
//!                         upkeep: layout changes, hints, anti-entropy, forgetting deletes
//! ```
//!
//! Invariants: a copy confirms only writes that are on its disk. A write's version never changes. A
//! copy rejects requests with an older layout number. A delete is forgotten only when all copies
//! hold it. A copy that may have lost a confirmed write fetches its items again before it counts.
//! `docs/decisions/0017-quorum-tables.md` gives the reasons.
//!
//! # Where to start reading
//!
//! Paths with `src/` are below `crates/`, and the others are in this crate.
//!
//! - Quorum tables: `server/src/subsystems/tables.rs` → `lib.rs`, `core/src/tables.rs`
//! - Their indexes: `api/indexes.rs` → `coordinator/index.rs` → `replica/indexes.rs`,
//!   `upkeep/backfill.rs`
//! - Their backups and restores: `agent/src/features/backup/tables.rs`,
//!   `server/src/subsystems/tables/restore.rs` → `backup/src/tables.rs`, `api/transfer.rs`

mod api;
mod cluster;
mod coordinator;
mod engine;
mod flaw;
mod instance;
pub mod limits;
mod message;
mod model;
mod node;
mod recovery;
mod replica;
mod transport;
mod upkeep;

pub use api::secret;
pub use cluster::{Cluster, Rejection};
pub use node::Node;
pub use quorate_dynamodb::check_table_name;
pub use transport::{Dial, Stream};

#[cfg(test)]
mod tests;
