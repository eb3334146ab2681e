//! Atomic replacement of small files: after a crash, a file has its old or its new content.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

/// Replaces a file. Its name and content are on disk when this returns.
///
/// Follows no symbolic link: this process may be root, and the directory may belong to PostgreSQL's
/// user.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut temporary = path.to_owned();
    temporary.as_mut_os_string().push(".new");
    match fs::remove_file(&temporary) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        Ok(()) | Err(_) => {}
    }
    let mut file = OpenOptions::new().write(true).create_new(true).open(&temporary)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symbolic_links_are_replaced_and_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (precious, file) = (dir.path().join("precious"), dir.path().join("file"));
        fs::write(&precious, "secret").unwrap();
        std::os::unix::fs::symlink(&precious, dir.path().join("file.new")).unwrap();
        std::os::unix::fs::symlink(&precious, &file).unwrap();
        replace(&file, b"new").unwrap();
        assert_eq!(fs::read_to_string(&precious).unwrap(), "secret");
        assert_eq!(fs::read_to_string(&file).unwrap(), "new");
        assert!(!file.is_symlink());
    }
}
