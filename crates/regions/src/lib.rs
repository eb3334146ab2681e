//! Regions that all write: each applies the others' row changes, and resolves conflicts by a rule.
//!
//! ```text
//!   peer's gateway ──pgoutput──▶ apply::stream ─▶ apply::applier ─▶ apply::fast ─▶ local writer
//!         │                                            │ after a miss
//!         └──quorate.read_chunk──▶ upkeep::compare ─▶ apply::keys ◀── rules (pure)
//! ```
//!
//! A row's version is the commit timestamp and the region of the transaction that wrote it. A
//! deleted row's version is that of its tombstone. Invariants:
//!
//! - The version of a key never goes down.
//! - A peer's transaction is applied as one transaction, unless a part of it fails. See `apply::overtake`.
//! - A peer forgets only changes that a failover in this region cannot lose.
//! - A tombstone stays until all regions have all older changes. That time is the *horizon*.
//! - A version stays known until the horizon has passed it, even if PostgreSQL freezes the row.
//! - No value enters a column whose type differs from the peer's.
//! - With whole schemas, all regions run the same schema changes in the same order, and no row is
//!   applied before a change that its region had. See [`rules::migration`].
//! - Every rejected change has a row in `quorate.conflict`, unless it equals the change that wins.
//!
//! # Where to start reading
//!
//! - The start on a writer: `crates/agent/src/features/regions.rs`
//! - The SQL: `schema/functions.rs` → `schema/sql/`; its tables, `schema/migrations.rs`
//! - A region's join: `peers/join.rs` → `schema/sql/join/`, `schema/sql/rights/roles.sql`;
//!   `upkeep/bulk.rs` → `schema/sql/join/derived.sql`

mod apply;
mod error;
mod home;
pub mod limits;
mod peers;
mod questions;
mod region;
pub mod rules;
mod schema;
mod upkeep;

pub use error::Error;
pub use home::{Admin, Home};
pub use peers::{Invitation, Offer, Token};
pub use region::{Cluster, Region};
pub use schema::dissolve::FORMER_SCHEMA;
pub use upkeep::{Conflict, ConflictFilter, Keep, ParkedRow, discard, resolve};
