//! Tables that follow those of another server, for `quorate copy` and `quorate upgrade`.
//!
//! PostgreSQL's own subscription moves the rows. This crate adds what it lacks:
//!
//! ```text
//!   source ── publication, slot ──▶ subscription ── target      subscription
//!          ◀──── equal snapshots, hashes of rows ───▶           compare
//!          ◀──────── lists of definitions ──────────▶           schemas
//!          ──── sequences, at the switch ───────────▶           sequences
//! ```
//!
//! Every step can be repeated after a crash. The crate decides nothing: which side takes writes is
//! in the cluster's replicated state.
//!
//! # Where to start reading
//!
//! Paths with `src/` are below `crates/`, and the others are in this crate.
//!
//! - Comparison of definitions: `logical/src/inventory/objects.sql` →
//!   `logical/src/inventory/difference.rs` → `schemas.rs`; of roles, `roles.rs`

pub mod after_rows;
pub mod applicable;
pub mod catalogs;
pub mod compare;
pub mod definitions;
pub mod limits;
pub mod owners_code;
pub mod publication;
pub mod rehearsal;
pub mod resync;
pub mod roles;
pub mod schemas;
pub mod sequences;
pub mod subscription;
pub mod table;
pub mod timeouts;
pub mod truncation;

pub use table::Table;
