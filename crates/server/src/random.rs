//! Random names and secrets.

use std::fs;

use anyhow::{Context, Result};

/// Random bytes in the name of an archive's new folder.
const FOLDER_SUFFIX_BYTES: usize = 4;

/// Random bytes as hexadecimal digits.
pub fn random_hex(bytes: usize) -> Result<String> {
    let mut buffer = vec![0; bytes];
    let mut file = fs::File::open("/dev/urandom").context("no source of randomness")?;
    std::io::Read::read_exact(&mut file, &mut buffer)?;
    Ok(buffer.iter().map(|b| format!("{b:02x}")).collect())
}

/// The random end of the name of an archive's new folder.
pub fn folder_suffix() -> Result<String> {
    random_hex(FOLDER_SUFFIX_BYTES)
}
