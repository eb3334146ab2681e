//! The end-to-end test harness. It runs clusters of real `quorate` and PostgreSQL processes on the
//! loopback interface, injects faults, and checks Quorate's promises.
//!
//! Every connection between two nodes, and from an application to a gateway, runs through a
//! [`cable::Cable`] of the harness. So a host can fall silent without root or network namespaces:
//!
//! ```text
//! application ──cable──▶ gateway n1        n1 ──cable──▶ link n2      (one cable for each
//!                                          n2 ──cable──▶ link n1       ordered pair)
//! ```
//!
//! The harness treats Quorate as a black box: it uses only the command line, the status page, the
//! ports, and the place of the data directory. Its API blocks; cables and workloads run on a
//! separate background runtime. Test code is synchronous. It waits for conditions, never for a
//! fixed time.

pub mod attack;
pub mod binary;
pub mod cable;
pub mod calm_day;
pub mod check;
pub mod cluster;
pub mod compare;
pub mod damage;
pub mod faulty_bucket;
pub mod flushes;
pub mod ledger;
pub mod limits;
pub mod lived_in;
pub mod local;
pub mod logs;
pub mod name_server;
pub mod needs;
pub mod onlookers;
pub mod plain_server;
pub mod play;
pub mod postgres;
pub mod process;
pub mod regions;
pub mod regress;
pub mod sandbox;
pub mod scenario;
pub mod scrub;
pub mod seaweed;
pub mod shards;
pub mod slowness;
pub mod status;
pub mod tables;
pub mod wire;
pub mod workload;

mod runtime;

pub use cluster::{Builder, Cluster};
pub use quorate_scenario::random;
pub use scenario::Scenario;
pub use workload::Workload;
