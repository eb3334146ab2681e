//! The programs and directories of a restored server.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use quorate_backup::Plan;
use quorate_core::backup::BackupRecord;
use quorate_postgres::{
    Install, RESTORING, ServerOptions, User, begin_restore, home, tablespace_location,
};

use super::hinted;
use crate::cli::api_client::Failure;

/// Where the tablespaces go that `--tablespace` does not name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) enum Unmapped {
    /// Beside the restored data directory.
    Beside,
    /// Into their former directories, on a new host.
    Former,
    /// Nowhere: the node's present tablespaces are in the former directories.
    Refused,
}

/// The server that is to run the backup.
pub(in crate::cli) fn server(
    node: Option<ServerOptions>,
    postgres_bin: Option<&Path>,
    backup: &BackupRecord,
    into: &Path,
) -> Result<ServerOptions> {
    let major = backup.postgresql.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
    let (install, run_as) = match node {
        Some(node) if postgres_bin.is_none() && node.install.major().to_string() == major => {
            (node.install, node.run_as)
        }
        node => {
            let usual = PathBuf::from(format!("/usr/lib/postgresql/{major}/bin"));
            let usual = Some(usual).filter(|dir| dir.exists());
            let install = Install::find(postgres_bin.or(usual.as_deref()));
            let run_as = match node {
                Some(node) => node.run_as,
                None => User::for_server(None).map_err(hinted)?,
            };
            (install.map_err(hinted)?, run_as)
        }
    };
    if install.major().to_string() != major {
        bail!(
            "backup {} comes from PostgreSQL {}, and the programs in {} are version {}. Name the \
             programs of version {major} with --postgres-bin",
            backup.id,
            backup.postgresql,
            install.bin_dir().display(),
            install.version()
        );
    }
    Ok(home(install, run_as, into))
}

/// Prepares the directory of a restore. The returned file locks out other restores while open.
pub(super) fn claim(options: &ServerOptions, into: &Path, size: u64) -> Result<File> {
    let marker = into.join(RESTORING);
    if quorate_server::lock::is_held(&marker) {
        bail!(
            "another restore writes to {}: wait until it ends, or name another directory",
            into.display()
        );
    }
    if begin_restore(options, into, size).map_err(hinted)? {
        eprintln!("an earlier restore into {} did not finish: Quorate starts over", into.display());
    }
    let marker = File::open(&marker)?;
    // Some file systems have no locks.
    let _ = marker.try_lock();
    Ok(marker)
}

/// The directories of a plan's tablespaces by OID, unless they lie beside the data directory.
pub(in crate::cli) fn tablespaces(
    plan: &Plan,
    mappings: &[(String, PathBuf)],
    unmapped: Unmapped,
) -> Result<BTreeMap<String, PathBuf>> {
    let (mut places, mut problems) = (BTreeMap::<String, PathBuf>::new(), Vec::new());
    let former = |oid: &str| tablespace_location(Path::new(&plan.tablespaces[oid]));
    let means = |old: &str, oid: &str| old == oid || Path::new(old) == former(oid);
    for oid in plan.tablespaces.keys() {
        let (former, mapped) = (former(oid), mappings.iter().rfind(|(old, _)| means(old, oid)));
        let place = match (mapped, unmapped) {
            // Its directory may have served another tablespace afterwards.
            _ if plan.dropped.contains(oid) => continue,
            (Some((_, new)), _) => std::path::absolute(new)?,
            (None, Unmapped::Beside) => continue,
            (None, Unmapped::Former) if former.is_absolute() => former.to_owned(),
            (None, Unmapped::Former | Unmapped::Refused) => {
                problems
                    .push(format!("tablespace {oid} in {} needs a directory", former.display()));
                continue;
            }
        };
        let is_shared = places.values().any(|at| at.starts_with(&place) || place.starts_with(at));
        if let Some(problem) = if is_shared { Some("is another one's") } else { unfit(&place) } {
            problems.push(format!("tablespace {oid}: {} {problem}", place.display()));
        }
        places.insert(oid.clone(), place);
    }
    for (old, _) in mappings {
        if !plan.tablespaces.keys().any(|oid| means(old, oid)) {
            let all = plan.tablespaces.keys().map(|oid| former(oid).display().to_string());
            let all = all.reduce(|a, b| format!("{a}, {b}")).unwrap_or("none".to_owned());
            problems.push(format!("no tablespace was in {old} at that moment (there were: {all})"));
        }
    }
    if problems.is_empty() {
        return Ok(places);
    }
    let remedy = "Name an empty directory for each tablespace with --tablespace OLD=NEW";
    Err(Failure::Refused(format!("{}. {remedy}", problems.join("; "))).into())
}

/// Why a tablespace cannot be restored into a directory.
fn unfit(place: &Path) -> Option<&'static str> {
    match place.read_dir() {
        Ok(mut entries) => entries.next().map(|_| "is not empty"),
        Err(_) if place.symlink_metadata().is_ok() => Some("is no directory that you can read"),
        // A missing parent may be a missing mount.
        Err(_) if !place.parent().is_some_and(Path::is_dir) => Some("has no parent directory"),
        Err(_) => None,
    }
}

/// Removes what a failed restore wrote into directories that were empty before it.
pub(in crate::cli) fn clear(places: &BTreeMap<String, PathBuf>) {
    for entry in places.values().filter_map(|place| place.read_dir().ok()).flatten().flatten() {
        if entry.file_name().as_encoded_bytes().starts_with(b"PG_") {
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}
