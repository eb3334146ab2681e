//! The programs and directories of a restored server.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use quorate_agent::features::backup::restore::Restore;
use quorate_agent::features::backup::resume::Begin;
use quorate_backup::{Plan, tablespace_mark};
use quorate_core::backup::BackupRecord;
use quorate_postgres::{
    Install, RESTORING, ServerOptions, User, begin_restore, clear_restore, discard_restore, home,
    tablespace_location,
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
    let environment = node.as_ref().map(|node| node.environment.clone()).unwrap_or_default();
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
    Ok(ServerOptions { environment, ..home(install, run_as, into) })
}

/// Prepares the directory of a restore, with the files of an interrupted one if they suit. The
/// returned file locks out other restores while open.
pub(super) async fn claim(restore: &Restore, into: &Path, size: u64) -> Result<(File, Begin)> {
    let (options, dir) = (&restore.options, into.display());
    if into.join(RESTORING).exists() {
        let marker = lock(into)?;
        let earlier = format!("an earlier restore into {dir} did not finish");
        match restore.resume().await {
            Ok(begin) => {
                let step = match begin {
                    Begin::Copy => "checks its files, and continues the copy".to_owned(),
                    Begin::Replay(from) => format!("continues its replay at {from}"),
                };
                eprintln!("{earlier}: Quorate {step}. To start over, remove {dir}");
                return Ok((marker, begin));
            }
            Err(why) => eprintln!("{earlier}: Quorate starts over, because {why}"),
        }
        clear_restore(options, into).map_err(hinted)?;
    }
    let mut former = restore.tablespaces.clone();
    former.retain(|_, place| tablespace_mark::is_for(place, &options.data_dir));
    // Before anything is removed from those: `into` may hold a server that uses them.
    begin_restore(options, into, size).map_err(hinted)?;
    let marker = lock(into)?;
    clear(&former);
    Ok((marker, Begin::Copy))
}

fn lock(into: &Path) -> Result<File> {
    let marker = File::open(into.join(RESTORING))?;
    // Other errors are those of file systems without locks.
    if matches!(marker.try_lock(), Err(TryLockError::WouldBlock)) {
        bail!(
            "another restore writes to {}: wait until it ends, or name another directory",
            into.display()
        );
    }
    Ok(marker)
}

/// Removes an earlier restore beside a node's data, unless the next one may continue it.
pub(in crate::cli) async fn discard_finished(options: &ServerOptions, into: &Path) -> Result<()> {
    match into.join(RESTORING).exists() {
        true => Ok(()),
        false => discard_restore(options, into).await.map_err(hinted),
    }
}

/// The directories of a plan's tablespaces by OID, unless they lie beside the data directory. Each
/// must be empty, or belong to an interrupted restore into `data`.
pub(in crate::cli) fn tablespaces(
    plan: &Plan,
    mappings: &[(String, PathBuf)],
    unmapped: Unmapped,
    data: Option<&Path>,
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
        let is_own = data.is_some_and(|data| tablespace_mark::is_for(&place, data));
        let unfit = unfit(&place).filter(|_| !is_own);
        if let Some(problem) = if is_shared { Some("is another one's") } else { unfit } {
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
    for place in places.values() {
        let _ = tablespace_mark::remove(place);
    }
}
