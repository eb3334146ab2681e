//! The folders of both versions in a tablespace's place, during an upgrade.
//!
//! ```text
//!   /mnt/fast/PG_15_202209061                                 the version that serves
//!   /mnt/fast/quorate-tablespace-8c01f2d7-1/PG_18_202506291   the spare
//! ```
//!
//! A spare always lies in [a directory of its own](crate::datadir::tablespaces), which keeps `pg_rewind` away
//! from it. An exchange renames both folders, so the version that serves has the node's former
//! location. The directory with the number 0 records that this location was the place itself.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::base::files::sync_dir;
use crate::base::install::major_of;
use crate::base::staging::is_empty;
use crate::base::{Error, ServerOptions};
use crate::datadir::tablespaces::{base, entries, hold, links, own, run};

/// Prefix of a link in the data directory that is to replace one in `pg_tblspc`. It exists while
/// that tablespace's folder moves, so a crash cannot lose the folder.
const MOVING: &str = "quorate-moving-";

/// Moves the tablespaces of a stopped spare into directories of its own. Can be repeated after a
/// crash.
pub(super) async fn park(spare: &ServerOptions) -> Result<(), Error> {
    complete_moves(spare).await?;
    for (oid, from) in linked(&spare.data_dir) {
        if !is_own(spare, &from) {
            let first = u32::from(base(&from) != from);
            begin_move(spare, &oid, &unused(spare, base(&from), first)).await?;
        }
    }
    complete_moves(spare).await
}

/// Moves the tablespaces of a stopped spare to where the node's data had them. `former` are the
/// node's other spares, which are parked. Can be repeated after a crash.
pub(super) async fn hand_over(
    spare: &ServerOptions,
    node: &ServerOptions,
    former: &[ServerOptions],
) -> Result<(), Error> {
    complete_moves(spare).await?;
    for (oid, from) in linked(&spare.data_dir).into_iter().filter(|(_, at)| is_own(spare, at)) {
        let place = base(&from);
        // Otherwise the place may be that of another server of this host.
        let had_place = |it: &ServerOptions| links(&it.data_dir).contains(&numbered(it, place, 0));
        let is_ours = former.iter().chain([spare]).any(had_place);
        let is_free =
            folders(&spare.data_dir, place).iter().all(|it| is_empty(it).unwrap_or(false));
        let to = if is_ours && is_free { place.to_owned() } else { unused(node, place, 1) };
        begin_move(spare, &oid, &to).await?;
    }
    complete_moves(spare).await?;
    let places: Vec<_> = links(&spare.data_dir).into_iter().map(|at| (at.clone(), at)).collect();
    hold(node, &places).await;
    Ok(())
}

/// Removes a spare's directories in the places of these locations, and its version's folders in the
/// locations themselves. `version` is `None` if the node's own data has the same one.
pub(super) async fn remove(
    spare: &ServerOptions,
    version: Option<u32>,
    locations: &[PathBuf],
    places: &[PathBuf],
) -> Result<(), Error> {
    let of_version = |dir: &Path| version.map(|major| entries(dir, &format!("PG_{major}_")));
    let places: Vec<_> = locations.iter().chain(places).map(|at| base(at)).collect();
    let mut doomed: Vec<_> = places.iter().flat_map(|place| entries(place, &own(spare))).collect();
    // An interrupted exchange has left these outside the spare's directories.
    doomed.extend(locations.iter().filter_map(|at| of_version(at)).flatten());
    if !doomed.is_empty() {
        system(spare, "rm", &["-rf"], &doomed).await?;
    }
    // An empty folder has only reserved the place.
    let reserved = places.iter().filter_map(|place| of_version(place)).flatten();
    let copies = locations.iter().filter(|at| base(at) != *at).cloned();
    for dir in Vec::from_iter(reserved.chain(copies)) {
        remove_if_empty(spare, dir).await?;
    }
    Ok(())
}

/// The directories that may hold a data directory's tablespaces, also while they move.
pub(super) fn locations(data: &Path) -> Vec<PathBuf> {
    let moving = entries(data, MOVING).into_iter().filter_map(|link| fs::read_link(link).ok());
    links(data).into_iter().chain(moving).collect()
}

/// The place and the bytes of each tablespace of a data directory. Blocks.
pub(crate) fn sizes(data: &Path) -> Vec<(PathBuf, u64)> {
    let size = |at: &Path| folders(data, at).iter().map(|folder| bytes_below(folder)).sum();
    links(data).iter().map(|at| (base(at).to_owned(), size(at))).collect()
}

/// The tablespaces of a data directory that cannot move between versions, each with its remedy.
pub(crate) fn obstacles(data: &Path) -> Vec<String> {
    let real = |path: &Path| fs::canonicalize(path).ok();
    let disk = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    let obstacle = |link: PathBuf| {
        let (oid, at) = (link.file_name()?.to_string_lossy(), real(&link)?);
        let problem = if at.starts_with(real(data)?) {
            "lies within the data directory"
        } else if folders(data, &at).iter().any(|folder| disk(folder) != disk(base(&at))) {
            "has a disk mounted below its location"
        } else {
            return None;
        };
        Some(format!(
            "the tablespace with OID {oid} {problem}: move its objects to another one, and drop it"
        ))
    };
    entries(&data.join("pg_tblspc"), "").into_iter().filter_map(obstacle).collect()
}

async fn begin_move(spare: &ServerOptions, oid: &str, to: &Path) -> Result<(), Error> {
    let link = spare.data_dir.join(format!("{MOVING}{oid}"));
    system(spare, "ln", &["-sT"], &[to.to_owned(), link]).await?;
    sync_dir(&spare.data_dir)?;
    system(spare, "mkdir", &["-p", "-m", "700"], &[to.to_owned()]).await
}

async fn complete_moves(spare: &ServerOptions) -> Result<(), Error> {
    let data = &spare.data_dir;
    for (oid, from) in linked(data) {
        let next = data.join(format!("{MOVING}{oid}"));
        let Ok(to) = fs::read_link(&next) else { continue };
        if !to.exists() {
            system(spare, "mkdir", &["-m", "700"], std::slice::from_ref(&to)).await?;
        }
        for folder in folders(data, &from) {
            let moved = to.join(folder.file_name().unwrap_or_default());
            // If the folder has moved before a crash, this one only reserves the place.
            if is_empty(&moved)? {
                system(spare, "mv", &["-T"], &[folder, moved]).await?;
            }
        }
        if base(&from) != from {
            remove_if_empty(spare, from.clone()).await?;
        }
        sync_dir(&to)?;
        sync_dir(base(&from))?;
        system(spare, "mv", &["-T"], &[next, data.join("pg_tblspc").join(oid)]).await?;
        sync_dir(&data.join("pg_tblspc"))?;
        sync_dir(data)?;
    }
    Ok(())
}

/// The OID and the location of each tablespace.
fn linked(data: &Path) -> Vec<(String, PathBuf)> {
    let read =
        |link: PathBuf| Some((link.file_name()?.to_str()?.to_owned(), fs::read_link(&link).ok()?));
    entries(&data.join("pg_tblspc"), "").into_iter().filter_map(read).collect()
}

/// The folders of a data directory's version in a location.
fn folders(data: &Path, at: &Path) -> Vec<PathBuf> {
    major_of(data).map(|major| entries(at, &format!("PG_{major}_"))).unwrap_or_default()
}

fn is_own(server: &ServerOptions, at: &Path) -> bool {
    at.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&own(server)))
}

fn numbered(server: &ServerOptions, place: &Path, number: u32) -> PathBuf {
    place.join(format!("{}{number}", own(server)))
}

fn unused(server: &ServerOptions, place: &Path, first: u32) -> PathBuf {
    let number = (first..).find(|number| !numbered(server, place, *number).exists());
    numbered(server, place, number.unwrap_or(first))
}

/// Follows no link. A file that a running server removes meanwhile does not count.
fn bytes_below(dir: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_below(&entry.path()),
        found => found.map_or(0, |file| file.len()),
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(size).sum()
}

async fn remove_if_empty(server: &ServerOptions, dir: PathBuf) -> Result<(), Error> {
    match dir.exists() && is_empty(&dir)? {
        true => system(server, "rmdir", &[], &[dir]).await,
        false => Ok(()),
    }
}

/// Runs a program as the server's user, who owns these directories.
async fn system(
    server: &ServerOptions,
    program: &'static str,
    flags: &[&str],
    paths: &[PathBuf],
) -> Result<(), Error> {
    let mut arguments: Vec<&OsStr> = flags.iter().map(OsStr::new).collect();
    arguments.push(OsStr::new("--"));
    arguments.extend(paths.iter().map(|path| path.as_os_str()));
    run(server, program, arguments).await
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::process::Command;

    use super::*;
    use crate::base::User;
    use crate::base::install::Install;
    use crate::restore::recovery::home;
    use crate::upgrade::spare;

    const OLD: &str = "PG_14_1";

    /// A node of version 14 whose tablespace has one file. The imagined programs are newer.
    fn node(dir: &Path) -> (ServerOptions, PathBuf) {
        let (node, place) = (home(Install::imagined(), None, dir), dir.join("fast"));
        fs::create_dir_all(node.data_dir.join("pg_tblspc")).unwrap();
        fs::write(node.data_dir.join("PG_VERSION"), "14\n").unwrap();
        fs::create_dir_all(place.join(OLD)).unwrap();
        fs::write(place.join(OLD).join("rows"), "12345").unwrap();
        symlink(&place, node.data_dir.join("pg_tblspc/7")).unwrap();
        (node, place)
    }

    fn aside(node: &ServerOptions) -> ServerOptions {
        ServerOptions { data_dir: spare::directory(node, 14), ..node.clone() }
    }

    fn has_rows(server: &ServerOptions) -> bool {
        server.data_dir.join("pg_tblspc/7").join(OLD).join("rows").exists()
    }

    #[tokio::test]
    async fn a_node_without_a_spare_keeps_its_former_folder_until_the_discard() {
        let dir = tempfile::tempdir().unwrap();
        let (node, place) = node(dir.path());
        let node = ServerOptions { run_as: User::for_server(None).unwrap(), ..node };
        if let Some(user) = &node.run_as {
            let given = Command::new("chown").args(["-R", &user.name]).arg(dir.path()).status();
            assert!(given.unwrap().success());
        }
        assert_eq!(sizes(&node.data_dir), [(place.clone(), 5)]);
        spare::exchange(&node, Install::imagined(), None).await.unwrap();
        assert!(has_rows(&aside(&node)) && !node.data_dir.exists());
        // The copy of the new version.
        let copy = numbered(&node, &place, 1);
        fs::create_dir_all(copy.join("PG_18_1/5")).unwrap();
        fs::create_dir_all(node.data_dir.join("pg_tblspc")).unwrap();
        fs::write(node.data_dir.join("PG_VERSION"), "18\n").unwrap();
        symlink(&copy, node.data_dir.join("pg_tblspc/7")).unwrap();
        spare::discard(&aside(&node)).await.unwrap();
        assert_eq!(entries(&place, ""), std::slice::from_ref(&copy));
        assert!(copy.join("PG_18_1/5").exists());
    }

    #[tokio::test]
    async fn a_folder_returns_to_its_place_after_a_crash_at_any_step_of_its_move() {
        for steps in 0..4 {
            let dir = tempfile::tempdir().unwrap();
            let (node, place) = node(dir.path());
            let (aside, parked) = (aside(&node), numbered(&aside(&node), &place, 0));
            fs::rename(&node.data_dir, &aside.data_dir).unwrap();
            let link = aside.data_dir.join(format!("{MOVING}7"));
            let all: [&dyn Fn() -> std::io::Result<()>; 3] =
                [&|| symlink(&parked, &link), &|| fs::create_dir(&parked), &|| {
                    fs::rename(place.join(OLD), parked.join(OLD))
                }];
            all[..steps].iter().for_each(|step| step().unwrap());
            hand_over(&aside, &node, &[]).await.unwrap();
            assert!(has_rows(&aside), "after {steps} steps");
            assert_eq!(links(&aside.data_dir), std::slice::from_ref(&place));
            assert_eq!(entries(&place, ""), [place.join(OLD)]);
        }
    }

    #[tokio::test]
    async fn a_copy_of_the_serving_version_never_removes_its_folder() {
        let dir = tempfile::tempdir().unwrap();
        let (node, place) = node(dir.path());
        let copy = aside(&node);
        fs::create_dir_all(copy.data_dir.join("pg_tblspc")).unwrap();
        symlink(&place, copy.data_dir.join("pg_tblspc/7")).unwrap();
        fs::create_dir_all(numbered(&copy, &place, 1).join(OLD)).unwrap();
        spare::discard(&copy).await.unwrap();
        assert!(has_rows(&node));
        assert_eq!(entries(&place, ""), [place.join(OLD)]);
    }
}
