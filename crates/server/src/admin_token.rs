//! The file `admin.token`. It is read for each check, so a deleted or replaced token ends at once.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use quorate_agent::shared::durable_file;

use crate::random::random_hex;

/// Random bytes in a token.
const RANDOM_BYTES: usize = 16;
/// How soon a deleted file is back.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The present token.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let token = std::fs::read_to_string(path)?.trim().to_owned();
    if token.is_empty() { Err(io::Error::other("the file is empty")) } else { Ok(token) }
}

/// Creates a new token whenever the file is missing. Runs until the process ends.
///
/// A failure stops nothing but changes through the web port, whose answers name it.
pub(crate) async fn keep(path: PathBuf) {
    let mut has_failed = false;
    loop {
        let file = path.clone();
        // An error means that the process ends.
        let Ok(created) = tokio::task::spawn_blocking(move || create_if_missing(&file)).await
        else {
            return std::future::pending().await;
        };
        if let Some(error) = created.as_ref().err().filter(|_| !has_failed) {
            tracing::warn!(%error, "cannot create the missing file admin.token, trying again");
        }
        has_failed = created.is_err();
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// The program's umask makes the file private.
fn create_if_missing(path: &Path) -> Result<()> {
    if path.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        durable_file::replace(path, format!("{}\n", random_hex(RANDOM_BYTES)?).as_bytes())?;
        tracing::info!("the file admin.token was missing: created a new admin token");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_file_gets_a_new_token() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("admin.token");
        create_if_missing(&path).unwrap();
        let first = read(&path).unwrap();
        create_if_missing(&path).unwrap();
        assert_eq!(first.len(), 2 * RANDOM_BYTES);
        assert_eq!(read(&path).unwrap(), first);
        std::fs::write(&path, "\n").unwrap();
        create_if_missing(&path).unwrap();
        assert!(read(&path).is_err(), "an empty file admits nobody");
    }
}
