//! Saves a cluster's logs for `cargo xtask test`, which keeps those of failed tests.

use std::fs;
use std::path::{Path, PathBuf};

/// How many directories below a cluster's own the deepest log lies: PostgreSQL's, in `n1/pg/`.
const DEPTH: usize = 2;

/// Copies the logs in a cluster's directory to `QUORATE_E2E_LOGS`, if that is set.
pub fn save(dir: &Path) {
    if let Some(into) = std::env::var_os("QUORATE_E2E_LOGS") {
        save_in(dir, Path::new(&into));
    }
}

/// Copies them to a directory below `parent`, and returns that directory.
pub fn save_in(dir: &Path, parent: &Path) -> PathBuf {
    let into = parent.join(dir.file_name().unwrap_or_default());
    copy(dir, &into, DEPTH);
    into
}

/// Copies what it can, because a test may have broken a node's disk.
fn copy(dir: &Path, into: &Path, depth: usize) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let place = into.join(entry.file_name());
        if path.is_dir() && depth > 0 {
            copy(&path, &place, depth - 1);
        } else if path.is_file() && path.extension().is_some_and(|it| it == "log") {
            let _ = fs::create_dir_all(into).and_then(|()| fs::copy(&path, &place));
        }
    }
}
