//! Finds what a test's mark declares, such as `#[ignore = "pg18"]`. `cargo xtask test` supplies it,
//! or skips the test. A test that runs without it fails.

use std::path::PathBuf;
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};

use crate::Cluster;
use crate::cluster::FileSystem;

/// The path in the variable that the runner sets for this word of a mark.
pub fn path(word: &str, variable: &str) -> Result<PathBuf> {
    std::env::var_os(variable).map(PathBuf::from).with_context(|| {
        format!(
            "this test needs `{word}`: set {variable}, or run `cargo xtask test --only NAME` with \
             that word in the test's mark"
        )
    })
}

/// The programs of PostgreSQL 18, or of a newer version that the run has chosen.
pub fn pg18() -> Result<PathBuf> {
    path("pg18", "QUORATE_E2E_POSTGRES_NEW")
}

/// The programs of a PostgreSQL that has pgvector.
pub fn pgvector() -> Result<PathBuf> {
    path("pgvector", "QUORATE_E2E_PGVECTOR_BIN")
}

/// The major version of [`pg18`], to which tests upgrade.
pub fn new_major() -> Result<&'static str> {
    static MAJOR: OnceLock<String> = OnceLock::new();
    if let Some(major) = MAJOR.get() {
        return Ok(major);
    }
    let major = crate::postgres::major(&pg18()?)?;
    Ok(MAJOR.get_or_init(|| major.to_string()))
}

/// The programs of PostgreSQL 19.
pub fn pg19() -> Result<PathBuf> {
    path("pg19", "QUORATE_E2E_POSTGRES_19")
}

/// The programs of a version that can be upgraded to [`pg18`].
pub fn pg_old() -> Result<PathBuf> {
    path("pg-old", "QUORATE_E2E_POSTGRES_OLD")
}

/// Patroni's program.
pub fn patroni() -> Result<PathBuf> {
    path("patroni", "QUORATE_TEST_PATRONI")
}

/// Fails unless this process runs as root.
pub fn root() -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "this test needs `root`: run it as root");
    Ok(())
}

/// Fails unless this process can mount a file system.
pub fn mounts() -> Result<()> {
    ensure!(
        Cluster::can_mount(tempfile::tempdir()?.path()),
        "this test needs `mounts`: run it as root, with the right to mount file systems"
    );
    Ok(())
}

/// Fails unless nodes can get disks with XFS.
pub fn xfs() -> Result<()> {
    ensure!(
        FileSystem::Xfs.is_available(),
        "this test needs `xfs`: run it as root, with loop devices and xfsprogs"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_missing_need_is_an_error_that_names_it() {
        let error = super::path("pg99", "QUORATE_E2E_POSTGRES_99").unwrap_err().to_string();
        assert!(
            error.starts_with("this test needs `pg99`: set QUORATE_E2E_POSTGRES_99"),
            "{error}"
        );
    }
}
