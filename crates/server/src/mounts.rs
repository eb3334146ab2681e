//! Keeps a node from starting before its disks are mounted.
//!
//! It would take the empty mount point for lost data, and copy the database to the wrong disk.
//! systemd cannot wait for these mounts, because only `quorate.toml` names the directories.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use quorate_postgres::is_mount_point;

use crate::config::Config;

/// Fails if a directory of PostgreSQL is empty, below a mount of `/etc/fstab` that is missing.
pub(crate) fn check(config: &Config) -> Result<()> {
    let data = config.data_dir();
    let tablespaces = fs::read_dir(data.join("pg_tblspc")).into_iter().flatten().flatten();
    let links = tablespaces.map(|entry| entry.path()).chain([data.join("pg_wal")]);
    let linked = links.filter_map(|link| fs::read_link(link).ok());
    let fstab = fs::read_to_string("/etc/fstab").unwrap_or_default();
    for dir in linked.chain(config.file.postgres.wal_dir.clone()).chain([data]) {
        if let Some(mount) = awaited(&fstab, &dir) {
            bail!(
                "{} is not mounted yet, and should hold {}. Mount it, or remove it from /etc/fstab, \
                 and start Quorate again. The service does that by itself",
                mount.display(),
                dir.display()
            );
        }
    }
    Ok(())
}

fn awaited(fstab: &str, dir: &Path) -> Option<PathBuf> {
    if fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return None;
    }
    let entries = fstab.lines().filter(|line| !line.trim_start().starts_with('#'));
    let mounts = entries.filter_map(|line| line.split_whitespace().nth(1));
    let mut mounts = mounts.map(|mount| PathBuf::from(mount.replace("\\040", " ")));
    mounts.find(|it| it.parent().is_some() && dir.starts_with(it) && !is_mount_point(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_directory_waits_for_the_mount_above_it() {
        let root = tempfile::tempdir().unwrap();
        let disk = root.path().join("my disk");
        let data = disk.join("data");
        let entry = format!("LABEL=pg {}/my\\040disk xfs nofail 0 2", root.path().display());
        let fstab = format!("LABEL=root / ext4\nproc /proc proc\n{entry}");
        fs::create_dir(&disk).unwrap();
        assert_eq!(awaited(&fstab, &data), Some(disk));
        assert_eq!(awaited(&format!(" #{entry}"), &data), None);
        assert_eq!(awaited(&fstab, Path::new("/proc/data")), None, "mounted");
        fs::create_dir_all(data.join("base")).unwrap();
        assert_eq!(awaited(&fstab, &data), None, "the data is here");
    }
}
