//! Archives, backups and restores of the installed PostgreSQL.

#![allow(clippy::unwrap_used)]

#[cfg(feature = "encryption")]
#[allow(dead_code)] // shared with other test programs
mod emulators;
mod restores;

#[path = "../../../postgres/tests/it/harness.rs"]
#[allow(dead_code)] // shared with the tests of another crate
mod harness;
