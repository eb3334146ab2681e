//! Tests of the decisions through the crate's public functions.

#![allow(clippy::unwrap_used)]

mod authority;
mod combinations;
mod coordinator;
mod disk;
mod fixture;
mod format;
mod lead_model;
mod lease;
mod model;
mod node;
mod settings;
mod state;
