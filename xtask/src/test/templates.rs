//! The directory in which the end-to-end tests of one run share the results of `initdb`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result};

/// The directory's path. Dropping this removes the directory.
pub struct Templates(pub String);

impl Templates {
    pub fn new() -> Result<Self> {
        let dir = std::env::temp_dir().join(format!("quorate-templates-{}", std::process::id()));
        // An interrupted run with the same process ID may have left the directory.
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        // If the tests run as root, the user `postgres` writes the templates.
        let mode = if rustix::process::getuid().is_root() { 0o1777 } else { 0o700 };
        fs::set_permissions(&dir, Permissions::from_mode(mode))?;
        Ok(Self(dir.display().to_string()))
    }
}

impl Drop for Templates {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            eprintln!("cannot remove {}: {error}", self.0);
        }
    }
}
