//! Reads PostgreSQL's logical replication stream from another cluster's gateway, or from the local
//! server.
//!
//! [`Connection`] logs in and runs SQL, [`Stream`] receives a slot's messages, and [`pgoutput`]
//! decodes them. A [`Pipeline`] applies many changes in one round trip, and [`copy_cursor`] loads
//! a table.
//!
//! Invariant: no SQL is sent to another host before the server has proved that it knows the password.

mod connection;
mod copy;
pub mod definitions;
pub mod dump;
mod error;
pub mod inventory;
pub mod json;
pub mod limits;
pub mod literal;
mod login;
pub mod pgoutput;
mod pipeline;
mod stream;

pub use connection::{Connection, Row};
pub use copy::{CopyError, copy_cursor};
pub use error::Error;
pub use login::Login;
pub use pipeline::{Pipeline, Statement};
pub use quorate_sql::{SessionSettings, TEXT_SETTINGS};
pub use stream::{Event, Stream};
