//! The gateway: clients connect to any node as to one PostgreSQL server. It pools server
//! connections, and sends each transaction to the writer or to a replica.
//!
//! ```text
//! client --socket---> worker thread of any node --unix--> PostgreSQL of this node
//!                     pools, routes, holds      == link ==> Sessions --unix--> PostgreSQL there
//! ```
//!
//! Clients log in with the password hashes that PostgreSQL stores. Rows are passed on unparsed.
//! Invariant (R12): a response leaves its server's node only if the [`Gate`] lets it, asked *after*
//! PostgreSQL produced the response.

mod budget;
mod catalog;
mod client;
mod console;
pub mod error;
pub mod failover;
mod floors;
#[cfg(feature = "fuzz")]
pub mod fuzz;
pub mod limits;
pub mod listener;
mod metrics;
mod net;
pub mod nodes;
mod patience;
mod pool;
mod protocol;
mod read_options;
mod relay;
mod replication;
mod routing;
#[cfg(feature = "sabotage")]
pub use quorate_replication::sabotage;
mod session;
mod stream;
mod transaction;
mod worker;
mod world;

pub use budget::Budget;
pub use error::Error;
pub use listener::gateway::{Door, Gateway};
pub use listener::meter::Meter;
pub use listener::port::{Listener, Port};
pub use listener::proxy::Proxies;
pub use metrics::counters::{AccountMetrics, Metrics, PoolMetrics, RouteMetrics};
pub use metrics::latency::Latency;
pub use net::tls::{Tls, TlsSource};
pub use nodes::clients::{Identity, Login, Signal};
pub use nodes::sessions::{Ask, Asked, Ended, Sessions};
pub use pool::shortage::Shortage;
pub use quorate_replication::gate::{CommitWatch, Gate, Verdict};
pub use quorate_wire::Retry;
pub use stream::{BoxFuture, BoxStream, Stream};
pub use worker::answers::SilentThread;
pub use worker::clients::{ClientSnapshot, Terminated};
pub use worker::drain::Remaining;
pub use worker::handle::State as Activity;
pub use world::{
    Bound, Broken, Crash, Distance, Fate, Fork, Found, Local, Made, Replica, Role, Token,
    Transaction, View, World, Writer,
};

#[cfg(feature = "sabotage")]
use sabotage::is as is_sabotaged;

/// Whether a test has switched this safety rule off, which no release allows.
#[cfg(not(feature = "sabotage"))]
const fn is_sabotaged(_rule: &str) -> bool {
    false
}
