//! Tests of this crate with the installed PostgreSQL: real processes in temporary directories.

#![allow(clippy::unwrap_used)]

mod access;
mod archive;
mod copies;
mod harness;
mod lifecycle;
mod new_writer;
mod oracle;
mod pages;
mod prepared;
mod processes;
mod recovery;
mod returns;
mod stale_wal;
#[cfg(feature = "sabotage")]
mod transfers;
mod trial;
mod validate;
