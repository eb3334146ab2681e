//! The fuzz targets of `cargo xtask fuzz`. Each checks requirements for any input. See README.md.

pub mod dynamodb;
pub mod frames;
pub mod login;
pub mod memory;
pub mod seeds;
pub mod sql;
pub mod wal;

/// Takes the first byte off the input. Targets use such bytes as parameters, for instance for
/// sizes.
fn knob(data: &mut &[u8]) -> u8 {
    let Some((&first, rest)) = data.split_first() else { return 0 };
    *data = rest;
    first
}
