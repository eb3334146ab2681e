//! The replicated state of a cluster, and every decision about it.
//!
//! All functions are pure: no IO, no clock, no randomness, no async, no logging.
//! The same functions run in production, in the model checker and in the simulator.

pub mod alert;
pub mod authority;
pub mod backfill;
pub mod backup;
mod backup_id;
pub mod because;
pub mod calendar;
pub mod candidates;
pub mod combinations;
pub mod commit_visibility;
pub mod compatibility;
pub mod contract;
pub mod coordinator;
pub mod copies;
pub mod defaults;
pub mod disk;
pub mod document;
pub mod drill;
pub mod finding;
pub mod findings;
pub mod follow;
pub mod forecast;
pub mod fresh;
pub mod gateway;
pub mod health;
pub mod human_readable;
pub mod ids;
pub mod invariant;
pub mod lag;
pub mod limits;
pub mod log_level;
pub mod node;
pub mod observed;
pub mod overlap;
pub mod progress;
pub mod region;
pub mod replay;
pub mod report;
pub mod role;
mod secret;
pub mod shards;
pub mod silent_server;
pub mod sizing;
pub mod slots;
pub mod state;
pub mod status;
mod stream_breaks;
pub mod streams;
pub mod symptoms;
pub mod tables;
pub mod time;
pub mod upgrade;
pub mod upstream;
pub mod validation;
pub mod visible;
mod vitals;

pub use authority::commit_rule::{Policy, Rule};
pub use because::Because;
pub use ids::{Lsn, NodeId, Term, TimelineId};
pub use report::{Position, Report};
pub use secret::Secret;
pub use state::{Answer, Change, Command, State};
pub use time::Moment;
