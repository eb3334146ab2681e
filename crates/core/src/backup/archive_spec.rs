//! Where the cluster document wants the archive.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::limits::ARCHIVE_EVERY_MS;

/// The section `[archive]` of the cluster document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ArchiveSpec {
    /// Where WAL and backups are stored: an absolute directory, or `file:///…`. Every node must reach the
    /// same directory. Unset: nowhere. Changes live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Milliseconds after which new WAL is stored at the latest. Changes live.
    pub every_ms: u64,
}

impl Default for ArchiveSpec {
    fn default() -> Self {
        Self { to: None, every_ms: ARCHIVE_EVERY_MS }
    }
}

impl ArchiveSpec {
    /// Whether it says nothing.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Reports each wrong setting with its problem.
    pub(super) fn validate(&self, bad: &mut impl FnMut(&str, String)) {
        if let Some(Err(problem)) = self.to.as_deref().map(directory) {
            bad("archive.to", problem);
        }
        if !(100..=3_600_000).contains(&self.every_ms) {
            bad("archive.every_ms", "use 100 to 3600000 milliseconds".to_owned());
        }
    }
}

/// The directory that `archive.to` names.
///
/// # Errors
/// What is wrong with it, and what to write instead.
pub fn directory(to: &str) -> Result<PathBuf, String> {
    let path = match to.split_once("://") {
        None => to,
        Some(("file", path)) => path,
        Some((scheme, _)) => {
            return Err(format!(
                "{scheme}:// is not there yet: use a directory that all nodes share, such as \
                 /mnt/backups"
            ));
        }
    };
    let is_plain = !path.contains(char::is_control) && !path.split('/').any(|part| part == "..");
    if path.starts_with('/') && is_plain {
        return Ok(Path::new(path).to_owned());
    }
    Err("use an absolute directory that all nodes share, such as /mnt/backups".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_is_a_directory_so_far() {
        for (to, path) in [("/mnt/backups", "/mnt/backups"), ("file:///mnt/b", "/mnt/b")] {
            assert_eq!(directory(to), Ok(PathBuf::from(path)));
        }
        for (to, words) in [
            ("s3://acme/shop", "s3:// is not there yet"),
            ("backups", "an absolute directory"),
            ("file://host/b", "an absolute directory"),
            ("/mnt/../etc", "an absolute directory"),
            ("", "an absolute directory"),
        ] {
            assert!(directory(to).unwrap_err().contains(words), "{to}");
        }
    }
}
