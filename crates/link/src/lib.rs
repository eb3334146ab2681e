//! Mutual TLS 1.3 between nodes, on one TCP port: identities, join, streams, heartbeats.
//!
//! Every stream has a connection of its own, so that a stalled one delays no other. ALPN selects
//! its kind. After the handshake, the server sends a short greeting: accepted, or the reason why
//! not. The users of a stream define what follows.
//!
//! Invariants: a stream of any kind but `Join` is passed on only with the node that its certificate
//! names. A dialled stream reaches exactly the node that was asked for. All open streams of one
//! node come from one disk (rule R18). Running heartbeats use neither the disk nor the async
//! runtime.
//!
//! ```text
//! dial ──TCP──TLS 1.3, ALPN = kind──▶ Listener ──greeting──▶ Arrival::Node { peer, kind, stream }
//! ```
//!
//! # Where to start reading
//!
//! Paths with `src/` are below `crates/`, and the others are in this crate.
//!
//! - Streams between nodes: `server.rs` → `server/src/link_port.rs`
//! - Host names: `resolver.rs` → `server/src/subsystems/host_names.rs`

pub mod clock;
pub mod frame;
pub mod remote;

pub mod limits;

mod authority;
mod disks;
mod error;
mod greeting;
mod handshakes;
mod heartbeat;
mod identity;
mod kind;
mod links;
mod mark_bytes;
mod names;
mod open_streams;
mod outage;
mod resolver;
mod server;
mod stream;
mod token;
mod trust;

pub use authority::Authority;
pub use disks::{Disks, RefusedCopy, Sighting, Superseded};
pub use error::{Distrust, Error, Far, Retry};
pub use handshakes::Handshakes;
pub use heartbeat::{Heartbeats, Packets, PeerLink, Pulse};
pub use identity::Identity;
pub use kind::Kind;
pub use links::{Links, dial_join};
pub use open_streams::Unconfirmed;
pub use outage::Outage;
pub use resolver::{AddressBook, Resolver};
pub use server::{Arrival, Cause, Incoming, Listener, Refusal};
pub use stream::{LinkStream, tune};
pub use token::Token;
pub use trust::expires_at;
