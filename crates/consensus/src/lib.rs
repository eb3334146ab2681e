//! Consensus: a small interface to the replicated state, with a Raft library and a store behind it.
//! In this crate, *log* means the Raft log.
//!
//! The log takes a few entries a second at most. Facts that change often travel with heartbeats
//! instead.
//!
//! Only this crate knows the Raft library and the storage engine. It does not know how streams to
//! other nodes are made or secured: it opens them with a [`Dial`], and its caller passes incoming
//! ones to [`Log::serve`].
//!
//! Invariants: votes and entries are on disk before they are acknowledged. A store that cannot be
//! trusted is rejected, never replaced. A node with another store than it joined with does not
//! count. A proposal is repeated only while it is certain that no node has accepted it.

mod campaign;
mod contact;
mod disk;
mod error;
mod flushes;
pub mod limits;
mod log;
mod machine;
mod members;
mod network;
mod options;
mod peers;
mod poll;
mod raft;
mod runtime;
mod serve;
mod state;
mod store;
mod timeouts;
mod warden;
mod wire;

pub use error::{Error, Kind, Retry};
pub use log::{Log, Status};
pub use machine::Machine;
pub use options::{Compaction, Options, Timing};
pub use peers::{Dial, Dialling};
pub use timeouts::Timeout;
pub use wire::Stream;

/// The replicated log of the cluster's state.
pub type Consensus = Log<quorate_core::State>;
