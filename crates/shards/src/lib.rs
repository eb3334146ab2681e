//! Connects the clusters over which Citus shards a database. [`quorate_core::shards`] has the record.
//!
//! ```text
//!   Citus ─▶ socket of group w1 ─▶ relay ══ TLS, link port ══▶ serve ─▶ gateway ─▶ w1's writer
//!                                    ▲                           │
//!                               connections ◀──── pulses ────────┘
//! ```
//!
//! Citus knows neither hosts nor passwords. The relay picks a node that answers, and passes a
//! writer's statements only within its lease (rule R24).
//!
//! | other parts | have |
//! |---|---|
//! | `quorate_agent::database` | the settings that Citus needs |
//! | `quorate_agent::features::subscriptions` | an exception for the subscriptions of Citus's moves |
//! | `quorate_postgres::group_sockets` | the socket of each group |
//! | `quorate_server::world` | a worker's pool rule |
//!
//! # Where to start reading
//!
//! Paths with `src/` are below `crates/`, and the others are in this crate.
//!
//! - Shards: `core/src/shards.rs` → `lib.rs` → `relay.rs`, `join.rs`

use std::sync::Arc;

pub use self::call::Call;
pub use self::context::Context;
pub use self::serve::{Admit, serve};

mod call;
mod citus;
pub mod commands;
mod connections;
mod context;
mod findings;
pub mod join;
mod limits;
mod membership;
mod moves;
pub mod point;
mod relay;
mod serve;

/// Starts the tasks of a data node.
pub fn start(context: &Arc<Context>) {
    quorate_tasks::spawn("shard-connections", connections::run(Arc::clone(context)));
    quorate_tasks::spawn("shard-relays", relay::run(Arc::clone(context)));
    quorate_tasks::spawn("shard-members", membership::run(Arc::clone(context)));
    quorate_tasks::spawn("shard-findings", findings::run(Arc::clone(context)));
}
