//! Upkeep and features. The loop and the term reach them only through `hooks.rs`.
//!
//! Each one keeps its state in a struct of its own, whose constructor takes the node and the other
//! features that it uses. `cargo xtask check` rejects a cycle between them.

pub mod alerts;
pub(crate) mod analyze;
pub mod backup;
pub(crate) mod damage;
pub(crate) mod failback;
pub mod fitness;
pub mod follow;
pub mod lag;
pub(crate) mod pacing;
pub mod regions;
pub mod slots;
pub mod subscriptions;
pub mod symptoms;
pub mod validation;
pub mod vitals;
pub mod warm;
