//! The requests and answers of the HTTP API, shared by nodes and the command line.
//!
//! The crate is pure: no IO, no clock, no randomness, no async.

pub mod slots;
pub mod status;
pub mod tables;
pub mod tier;
pub mod traffic;
