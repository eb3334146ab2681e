//! The space that a copy needs and has, and the deletion of the old data to make room for it.
//! [`quorate_core::copy_space`] decides.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_core::copy_space::{Space, spare_bytes};
use quorate_core::slots::{Disk, DiskSpec};
use quorate_wal::ControlFile;
use quorate_wal::patch::{Basis, FilePlan};

use super::copy::KIND;
use super::source::{Session, Source};
use super::worker::Worker;
use super::{Transfers, Turn, listing};
use crate::base::files::{remove, remove_tree, sync_dir};
use crate::base::staging::Staging;
use crate::base::{Error, ServerOptions};
use crate::datadir::disk_reserve::room_at;
use crate::datadir::tablespaces;
use crate::datadir::tablespaces::Tablespace;
use crate::wal::timelines;

/// ZFS and Btrfs, on which a file may take much less space than its size.
const COMPRESSING: [u32; 2] = [0x2FC1_2FC1, 0x9123_683E];

/// The right to change the data directory. No server starts, and no copy runs, until it is dropped.
pub struct Held {
    transfers: Transfers,
    turn: Turn,
}

/// What a copy means for one file system.
struct Usage {
    place: PathBuf,
    /// Bytes of the writer's files.
    wanted: u64,
    /// Bytes of an unfinished copy.
    begun: u64,
    /// Bytes that [`Held::delete_data`] would free.
    old: u64,
}

/// The usages by device.
#[derive(Default)]
struct Disks(BTreeMap<u64, Usage>);

impl Transfers {
    /// The disks of a copy. Without a `writer`, its size is unknown. An earlier attempt has shown that
    /// it needs `at_least` so many bytes beside the data directory.
    ///
    /// # Errors
    /// As for [`Self::copy`].
    pub async fn space(
        &self,
        writer: Option<&Path>,
        at_least: u64,
        spec: DiskSpec,
    ) -> Result<Vec<Space>, Error> {
        let writer = match writer {
            Some(dir) => {
                Some((Session::open(dir).await?, crate::sql::tablespaces::of_server(dir).await?))
            }
            None => None,
        };
        let (session, places) = writer.unzip();
        let source = session.as_ref().map(Session::source).zip(places);
        // PostgreSQL's user may not read these notes.
        let begun = tablespaces::noted(&Staging::old_notes(&self.options.data_dir, KIND));
        self.work(None, drop, move |worker| {
            let mut disks = Disks::default();
            if let Some((source, places)) = &source {
                for (place, bytes) in writers_files(worker, source, places)? {
                    disks.of(&place)?.wanted += bytes;
                }
            }
            disks.add_local_files(worker.options(), &begun)?;
            disks.spaces(worker.options(), at_least, &spec)
        })
        .await
    }

    /// Waits until a dropped patch or copy has ended.
    pub async fn hold(&self) -> Held {
        Held { transfers: self.clone(), turn: self.turn().await }
    }
}

impl Held {
    /// Deletes the tables and the WAL of a stopped server. No server can start after the first step.
    /// The small files and the link of `pg_wal` stay, because they say whose directory this is and
    /// where the next one keeps its WAL. Can be repeated after a crash.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub async fn delete_data(&self) -> Result<(), Error> {
        self.transfers.work(Some(Arc::clone(&self.turn)), drop, delete_data).await
    }

    /// Returns the bytes of an interrupted copy, and removes it unless it can continue.
    ///
    /// # Errors
    /// [`Error::Io`], [`Error::Directory`].
    pub async fn interrupted_copy(&self) -> Result<u64, Error> {
        let measure = |worker: &Worker| Ok(allocated(&Staging::old_path(worker.data(), KIND)));
        let bytes = self.transfers.work(None, drop, measure).await?;
        if Staging::resume(&self.transfers.options.data_dir, KIND).is_none() {
            self.discard_copy().await?;
        }
        Ok(bytes)
    }

    /// Removes an unfinished copy.
    ///
    /// # Errors
    /// [`Error::Io`], [`Error::Directory`].
    pub async fn discard_copy(&self) -> Result<(), Error> {
        let options = &self.transfers.options;
        tablespaces::clear(options, &Staging::old_notes(&options.data_dir, KIND)).await;
        let (data, turn) = (options.data_dir.clone(), Arc::clone(&self.turn));
        let cleared = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            Staging::clear(&data, KIND).map(drop)
        });
        cleared
            .await
            .map_err(|lost| Error::io("remove the copy of", &options.data_dir)(lost.into()))?
    }
}

/// The disk on which a copy is built. Blocks while the disk does.
///
/// # Errors
/// [`Error::Io`].
pub fn free_for_copy(options: &ServerOptions) -> Result<Disk, Error> {
    room_at(existing(home(options)))
}

/// Whether the size of a copy says little about the space that it takes in this place.
pub fn may_compress(place: &Path) -> bool {
    let kind =
        rustix::fs::statfs(existing(place)).ok().and_then(|it| u32::try_from(it.f_type).ok());
    kind.is_some_and(|kind| COMPRESSING.contains(&kind))
}

/// The bytes that a copy would fetch, by the local directory in which they would lie.
fn writers_files(
    worker: &Worker,
    source: &Source,
    tablespaces: &[Tablespace],
) -> Result<BTreeMap<PathBuf, u64>, Error> {
    let control = source.control()?;
    let files = source.listing(&listing::version(worker.options(), &control))?;
    let plan = FilePlan::new((&files, &files), Basis::Copy, &control, &BTreeSet::new())?;
    let mut sizes = BTreeMap::new();
    for span in plan.fetch {
        let link = span.path.strip_prefix("pg_tblspc/").and_then(|rest| rest.split('/').next());
        let tablespace = link.and_then(|link| tablespaces.iter().find(|it| it.link == link));
        let place = tablespace.map_or(home(worker.options()), |it| tablespaces::base(&it.place));
        *sizes.entry(place.to_owned()).or_default() += span.bytes.end - span.bytes.start;
    }
    Ok(sizes)
}

impl Disks {
    fn of(&mut self, place: &Path) -> Result<&mut Usage, Error> {
        let place = existing(place);
        let device = place.metadata().map_err(Error::io("read", place))?.dev();
        Ok(match self.0.entry(device) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                new.insert(Usage { place: place.to_owned(), wanted: 0, begun: 0, old: 0 })
            }
        })
    }

    /// `places` are the tablespaces of an unfinished copy.
    fn add_local_files(
        &mut self,
        options: &ServerOptions,
        places: &[PathBuf],
    ) -> Result<(), Error> {
        let data = &options.data_dir;
        let copy = Staging::old_path(data, KIND);
        // The next attempt fetches about as much WAL again.
        let begun = allocated(&copy).saturating_sub(allocated(&copy.join("pg_wal")));
        self.of(home(options))?.begun += begun;
        for place in places {
            self.of(place)?.begun += allocated(place);
        }
        let places = own_tablespaces(options).into_iter().map(|(_, place)| place);
        for path in places.chain([data.join("base")]).chain(segments(options)) {
            self.of(&path)?.old += allocated(&path);
        }
        Ok(())
    }

    fn spaces(
        self,
        options: &ServerOptions,
        at_least: u64,
        spec: &DiskSpec,
    ) -> Result<Vec<Space>, Error> {
        let home = existing(home(options));
        let home = home.metadata().map_err(Error::io("read", home))?.dev();
        let mut spaces = Vec::new();
        for (device, Usage { place, wanted, begun, old }) in self.0 {
            if wanted == 0 && device != home {
                continue;
            }
            // There, only the old data shows how well the database compresses.
            let expected = if may_compress(&place) { wanted.min(old) } else { wanted };
            let expected = if device == home { expected.max(at_least) } else { expected };
            let disk = room_at(&place)?;
            spaces.push(Space {
                place: place.display().to_string(),
                needed: expected + spare_bytes(spec, disk.total),
                free: disk.free + begun,
                old,
            });
        }
        Ok(spaces)
    }
}

fn delete_data(worker: &Worker) -> Result<(), Error> {
    let (options, data) = (worker.options(), worker.data());
    if remove(&data.join(ControlFile::PATH))? {
        sync_dir(&data.join("global"))?;
    }
    for (link, place) in own_tablespaces(options) {
        remove_tree(&place)?;
        remove(&link)?;
    }
    remove_tree(&data.join("base"))?;
    segments(options).iter().try_for_each(|segment| remove(segment).map(drop))
}

/// The links and places of the tablespaces that only this server can use. Another server of the host
/// may have its files in an original place.
fn own_tablespaces(options: &ServerOptions) -> Vec<(PathBuf, PathBuf)> {
    let own = tablespaces::own(options);
    let links = tablespaces::entries(&options.data_dir.join("pg_tblspc"), "").into_iter();
    let places = links.filter_map(|link| Some((link.clone(), fs::read_link(link).ok()?)));
    places.filter(|(_, place)| tablespaces::is_named(place, &own)).collect()
}

/// The files of the WAL, without the timelines' histories.
fn segments(options: &ServerOptions) -> Vec<PathBuf> {
    let dir = options.data_dir.join("pg_wal");
    let is_segment =
        |name: &String| name.len() == 24 && name.bytes().all(|it| it.is_ascii_hexdigit());
    let names = timelines::file_names(&dir).unwrap_or_default();
    names.into_iter().filter(is_segment).map(|name| dir.join(name)).collect()
}

/// The space that a file or a directory takes. Follows no link, and skips what it cannot read.
fn allocated(path: &Path) -> u64 {
    /// The unit of `st_blocks`.
    const BLOCK_BYTES: u64 = 512;
    let mut bytes = 0;
    let mut paths = vec![path.to_owned()];
    while let Some(path) = paths.pop() {
        let Ok(found) = path.symlink_metadata() else { continue };
        bytes += found.blocks() * BLOCK_BYTES;
        if found.is_dir() {
            paths.extend(tablespaces::entries(&path, ""));
        }
    }
    bytes
}

fn home(options: &ServerOptions) -> &Path {
    options.data_dir.parent().unwrap_or(&options.data_dir)
}

/// The path itself, or the nearest directory above it that exists.
fn existing(path: &Path) -> &Path {
    path.ancestors().find(|dir| dir.exists()).unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::base::install::Install;
    use crate::datadir::contents::{Directory, examine};
    use crate::datadir::wal_directory;

    const MB: u64 = 1 << 20;

    fn write_megabyte(path: &Path) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, vec![1; MB as usize]).unwrap();
    }

    #[tokio::test]
    async fn a_deletion_frees_what_was_counted_and_leaves_what_others_need() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let options = crate::restore::recovery::home(Install::imagined(), None, dir.path());
        let (data, wal) = (options.data_dir.clone(), dir.path().join("wal"));
        let original = dir.path().join("space");
        let own = original.join(tablespaces::own(&options) + "1");
        let deleted = [data.join("base/5/1"), wal.join("000000020000000000000007"), own.join("1")];
        let kept = [wal.join("00000002.history"), original.join("PG_15_1/1")];
        for file in deleted.iter().chain(&kept).chain([&data.join(ControlFile::PATH)]) {
            write_megabyte(file);
        }
        fs::write(data.join("PG_VERSION"), options.install.major().to_string()).unwrap();
        fs::write(data.join("quorate.conf"), "").unwrap();
        fs::create_dir(data.join("pg_tblspc")).unwrap();
        for (target, link) in [(&wal, "pg_wal"), (&own, "pg_tblspc/7"), (&original, "pg_tblspc/8")]
        {
            symlink(target, data.join(link)).unwrap();
        }
        let transfers = Transfers::new(Arc::new(options.clone()));
        let old = async || transfers.space(None, 0, DiskSpec::default()).await.unwrap()[0].old;
        assert_eq!(old().await, 3 * MB);
        for _ in 0..2 {
            transfers.hold().await.delete_data().await.unwrap();
        }
        assert_eq!(old().await, 0);
        assert!(!data.join(ControlFile::PATH).exists());
        assert!(deleted.iter().all(|file| !file.exists()));
        assert!(kept.iter().all(|file| file.exists()));
        assert_eq!(examine(&options).unwrap(), Directory::Present);
        assert_eq!(wal_directory::home(&options).unwrap(), Some(wal));
    }

    #[tokio::test]
    async fn only_a_copy_that_can_continue_outlasts_its_interruption() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let options = crate::restore::recovery::home(Install::imagined(), None, dir.path());
        let held = Transfers::new(Arc::new(options.clone())).hold().await;
        for is_resumable in [false, true] {
            let staging = Staging::begin(&options.data_dir, KIND, None).unwrap();
            staging.set_resumable(is_resumable).unwrap();
            write_megabyte(&staging.path().join("base/5/1"));
            assert_eq!(held.interrupted_copy().await.unwrap(), MB);
            assert_eq!(staging.path().exists(), is_resumable);
        }
        held.discard_copy().await.unwrap();
        assert!(!Staging::old_path(&options.data_dir, KIND).exists());
    }
}
