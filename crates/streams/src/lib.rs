//! Change streams: a snapshot, then each change, as lines of JSON.
//!
//! ```text
//!   temporary slot ── snapshot ──┐
//!   the stream's slot ─ changes ─┴─▶ events ─▶ outlet (waits for a commit set) ─▶ consumer
//!          ▲                                                                         │
//!          └────────────────────────── confirmed token ──────────────────────────────┘
//! ```
//!
//! There is no journal besides the WAL, and nothing is installed in the database but a publication.
//! All work happens on the writer's node. Standbys carry the slot like any adopted one.
//!
//! Invariants:
//! - An open stream's slot moves only to positions that the consumer has confirmed.
//! - No event leaves before a commit set holds its WAL.
//! - A token is rejected unless the slot still has every change after it.
//!
//! # Where to start reading
//!
//! Paths with `src/` are below `crates/`, and the others are in this crate.
//!
//! - Change streams: `server/src/subsystems/streams/consumers.rs` → `reader.rs` → `pump.rs`;
//!   `keeper.rs` → `catalog.rs`

mod catalog;
mod changes;
pub mod check;
mod enums;
mod error;
mod events;
mod feed;
mod keeper;
mod layout;
pub mod limits;
mod other_version;
mod outlet;
pub mod parked;
mod pump;
mod reader;
mod registry;
mod rows;
mod snapshot;
mod token;

pub use error::Error;
pub use feed::{Feed, put};
pub use other_version::carry_over;
pub use reader::Reading;
pub use registry::Feeds;
