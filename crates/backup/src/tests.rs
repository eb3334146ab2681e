//! An archive of made-up WAL. Each byte encodes its position and timeline, so restored WAL can be
//! checked.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_core::backup::{ArchiveRecord, Gap, Lineage, Object, Segment, Wal};
use quorate_core::{Lsn, TimelineId};

use super::*;

mod backups;
#[cfg(feature = "cloud")]
#[path = "../tests/it/emulators.rs"]
#[allow(dead_code)] // shared with other test programs
pub(crate) mod emulators;
#[cfg(feature = "encryption")]
mod encryption;
mod folders;
mod listings;
mod parallel;
#[cfg(feature = "cloud")]
mod proxy;
mod stores;

const SIZE: u64 = 1 << 20;

struct World {
    dir: tempfile::TempDir,
    store: Arc<dyn Store>,
    lineage: Lineage,
}

/// The byte at a position. On a history with forks it is the ancestor's up to the fork.
fn byte(lineage: &Lineage, at: u64) -> u8 {
    let own = lineage.forks.iter().find(|(_, end)| at < end.0).map_or(lineage.timeline, |f| f.0);
    ((at / 16 * u64::from(own.0)) % 251) as u8
}

/// A segment as a server has it that has written up to `end`.
fn content(lineage: &Lineage, number: u64, end: Lsn) -> Vec<u8> {
    let begin = number * SIZE;
    let written = end.0.saturating_sub(begin).min(SIZE);
    let mut bytes: Vec<u8> = (begin..begin + written).map(|at| byte(lineage, at)).collect();
    bytes.resize(SIZE as usize, 0);
    bytes[..2].copy_from_slice(&0xD110_u16.to_ne_bytes());
    bytes[8..16].copy_from_slice(&begin.to_ne_bytes());
    bytes
}

impl World {
    /// A server on timeline 1 whose WAL begins with segment 2.
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        for name in ["pg_wal", "restored", "to"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        let store =
            open(dir.path().join("to").to_str().unwrap(), "c1", &Access::default()).unwrap();
        let lineage = Lineage { timeline: TimelineId(1), forks: Vec::new() };
        Self { dir, store, lineage }
    }

    fn pg_wal(&self) -> PathBuf {
        self.dir.path().join("pg_wal")
    }

    fn path(&self, segment: Segment) -> PathBuf {
        self.pg_wal().join(segment.file_name(SIZE))
    }

    /// Writes WAL up to a position.
    fn write(&self, end: Lsn) -> Lsn {
        for number in 2..=end.0 / SIZE {
            let path = self.path(Wal::file_for(&self.lineage, number, SIZE));
            fs::write(path, content(&self.lineage, number, end)).unwrap();
        }
        end
    }

    /// Another server takes over at a position.
    fn promote(&mut self, timeline: u32, fork: Lsn) {
        self.write(fork);
        let former = std::mem::replace(&mut self.lineage.timeline, TimelineId(timeline));
        self.lineage.forks.push((former, fork));
        let lines = self.lineage.forks.iter().map(|(t, at)| format!("{t}\t{at}\tno target\n"));
        let path = self.pg_wal().join(format!("{timeline:08X}.history"));
        fs::write(path, lines.collect::<String>()).unwrap();
        // PostgreSQL copies the segment in which it goes on.
        self.write(fork);
    }

    fn archiver(&self) -> Archiver {
        self.begin(7).unwrap()
    }

    fn begin(&self, system_id: u64) -> Result<Archiver, Error> {
        let cluster = "c1".to_owned();
        let record = ArchiveRecord { format: 1, cluster, system_id, segment_bytes: SIZE };
        Archiver::begin(Arc::clone(&self.store), record, self.pg_wal(), self.lineage.clone())
    }

    /// Restores all WAL from a position on; returns where it ends, after comparing it.
    fn restored(&self, from: Lsn) -> Lsn {
        let listing = listing(&*self.store).unwrap();
        assert_eq!(listing.lineage, self.lineage);
        let into = self.dir.path().join("restored");
        let (store, lineage) = (Arc::clone(&self.store), self.lineage.clone());
        let mut feeder = Feeder::new(store, &listing, lineage, from, into.clone(), None).unwrap();
        let mut placed = feeder.place(from).unwrap();
        while !placed.all {
            placed = feeder.place(placed.until).unwrap();
        }
        for number in from.0 / SIZE..placed.until.0.div_ceil(SIZE) {
            let name = Wal::file_for(&self.lineage, number, SIZE).file_name(SIZE);
            let is = fs::read(into.join(&name)).unwrap();
            assert!(is == content(&self.lineage, number, placed.until), "{name} differs");
        }
        placed.until
    }

    fn names(&self) -> Vec<String> {
        self.store.list("wal").unwrap().into_iter().map(|found| found.name).collect()
    }
}

fn at(segment: u64, byte: u64) -> Lsn {
    Lsn(segment * SIZE + byte)
}

#[test]
fn wal_is_stored_by_position_and_comes_back() {
    let world = World::new();
    world.write(at(3, 5000));
    let mut archiver = world.archiver();
    assert_eq!(archiver.stored(), at(2, 0));
    for end in [at(3, 5000), at(3, 5000), at(3, 9000), at(5, 100), at(6, 0), at(6, 100)] {
        let progress = archiver.advance(world.write(end)).unwrap();
        assert_eq!(progress, Progress { stored: end, gap: None });
        assert_eq!(world.restored(at(2, 77)), end);
    }
    let folder = "wal/0000000100000000";
    let names = world.names();
    assert!(names.contains(&format!("{folder}/000000010000000000000003.00001388-00002328.zst")));
    assert!(names.contains(&format!("{folder}/000000010000000000000003.zst")));

    // Another process goes on, and removes pieces that are not needed any more, later.
    let mut archiver = world.archiver();
    assert_eq!(archiver.stored(), at(6, 100));
    assert_eq!(archiver.advance(world.write(at(6, 200))).unwrap().stored, at(6, 200));
    assert_eq!(world.restored(at(2, 77)), at(6, 200));
    assert_eq!(world.names().len(), names.len() + 1);
    archiver.expire_pieces();
    archiver.advance(world.write(at(7, 0))).unwrap();
    let is_piece = |name: &&String| name.contains('-');
    assert_eq!(world.names().iter().filter(is_piece).count(), 2, "of the last segment");
    assert_eq!(world.restored(at(2, 77)), at(7, 0));
}

#[test]
fn the_next_writer_stores_what_the_lost_one_did_not() {
    let mut world = World::new();
    let mut lost = world.archiver_at(at(3, 4000));
    // This WAL satisfied the commit rule, and was on the way to the archive.
    let fork = at(5, 6000);
    world.promote(4, fork);
    fs::write(world.pg_wal().join("00000003.history"), "# nobody used this\n").unwrap();
    let mut archiver = world.archiver();
    assert_eq!(archiver.stored(), at(3, 4000));
    assert_eq!(archiver.advance(fork).unwrap().stored, fork);
    assert_eq!(archiver.advance(world.write(at(5, 7000))).unwrap().gap, None);
    assert_eq!(world.restored(at(2, 0)), at(5, 7000));
    assert!(world.names().contains(&"wal/00000003.history".to_owned()));

    // The lost one comes back for a moment: its timeline has the same WAL.
    assert_eq!(lost.advance(at(4, 0)).unwrap().stored, at(4, 0));
    world.promote(5, at(6, 0));
    let mut archiver = world.archiver();
    archiver.advance(world.write(at(8, 90))).unwrap();
    assert_eq!(world.restored(at(2, 0)), at(8, 90));
}

#[test]
fn what_postgresql_has_removed_is_a_gap() {
    let world = World::new();
    let mut archiver = world.archiver_at(at(3, 4000));
    world.write(at(7, 50));
    for number in [3, 4, 5] {
        fs::remove_file(world.path(Segment { timeline: TimelineId(1), number })).unwrap();
    }
    // A recycled file still has its old content.
    let old = content(&world.lineage, 3, at(9, 0));
    fs::write(world.path(Segment { timeline: TimelineId(1), number: 5 }), old).unwrap();
    let progress = archiver.advance(at(7, 50)).unwrap();
    let gap = Gap { from: at(3, 4000), to: at(6, 0) };
    assert_eq!(progress, Progress { stored: at(7, 50), gap: Some(gap) });
    assert_eq!(archiver.advance(at(7, 50)).unwrap().gap, None);
    assert_eq!(world.restored(at(6, 0)), at(7, 50));
    fs::remove_dir_all(world.pg_wal()).unwrap();
    let error = archiver.advance(at(7, 60)).unwrap_err();
    assert!(error.to_string().ends_with("pg_wal has no 000000010000000000000007"), "{error}");
}

#[test]
fn two_clusters_do_not_share_an_archive() {
    let world = World::new();
    let mut archiver = world.archiver_at(at(3, 4000));
    let error = world.begin(8).unwrap_err();
    assert!(matches!(error, Error::Foreign { .. }), "{error}");
    assert!(error.to_string().contains("identifier 7") && error.retry() == Retry::Operator);

    // The same WAL, compressed by another release.
    let name = "wal/0000000100000000/000000010000000000000003.zst";
    let whole = content(&world.lineage, 3, at(4, 0));
    world.store.create(name, &zstd::encode_all(&whole[..], 9).unwrap()).unwrap();
    world.write(at(5, 0));
    assert_eq!(archiver.advance(at(4, 0)).unwrap().stored, at(4, 0));
    // A clone of this machine went on by itself.
    let name = "wal/0000000100000000/000000010000000000000004.zst";
    world.store.create(name, &zstd::encode_all(&whole[..], 1).unwrap()).unwrap();
    let error = archiver.advance(at(5, 0)).unwrap_err();
    assert!(matches!(error, Error::Damaged { .. }), "{error}");
    world.store.remove(name).unwrap();
    let mut other = content(&world.lineage, 4, at(5, 0));
    other[500] ^= 1;
    world.store.create(name, &zstd::encode_all(&other[..], 1).unwrap()).unwrap();
    let error = archiver.advance(at(5, 0)).unwrap_err();
    assert!(matches!(error, Error::Store(StoreError::Conflict { .. })), "{error}");
    assert_eq!(archiver.stored(), at(4, 0));
}

#[test]
fn damaged_wal_is_named_and_not_replayed() {
    let world = World::new();
    world.archiver_at(at(4, 10));
    let name = "000000010000000000000003.zst";
    let path = world.dir.path().join("to/c1/wal/0000000100000000").join(name);
    let good = fs::read(&path).unwrap();
    let listing = listing(&*world.store).unwrap();
    let into = world.dir.path().join("restored");
    let feed = || {
        let (store, lineage) = (Arc::clone(&world.store), world.lineage.clone());
        let feeder = Feeder::new(store, &listing, lineage, at(3, 0), into.clone(), None);
        feeder.unwrap().place(at(3, 0)).map(|placed| placed.until)
    };
    let half = good.len() / 2;
    let flipped = [&good[..half], &[good[half] ^ 0x10], &good[half + 1..]].concat();
    for bad in [&good[..half], &[], &flipped, &zstd::encode_all(&b"WAL"[..], 1).unwrap()] {
        fs::write(&path, bad).unwrap();
        let error = feed().unwrap_err();
        assert!(matches!(error, Error::Damaged { .. }), "{error}");
        assert!(error.to_string().contains(name), "{error}");
        assert_eq!(fs::read_dir(&into).unwrap().count(), 0, "nothing that looks whole");
    }
    fs::write(&path, &good).unwrap();
    assert_eq!(feed().unwrap(), at(4, 10));
}

#[test]
fn a_long_restore_finds_the_segment_that_replaced_its_pieces() {
    let world = World::new();
    let mut archiver = world.archiver_at(at(3, 5000));
    let listing = listing(&*world.store).unwrap();
    for end in [at(4, 0), at(4, 100)] {
        archiver.advance(world.write(end)).unwrap();
        archiver.expire_pieces();
    }
    archiver.advance(world.write(at(4, 200))).unwrap();
    let pieces = |name: &&String| name.contains("0000000000000003.0");
    assert_eq!(world.names().iter().find(pieces), None, "they are gone");
    let (store, lineage) = (Arc::clone(&world.store), world.lineage.clone());
    let into = world.dir.path().join("restored");
    let mut feeder = Feeder::new(store, &listing, lineage, at(2, 0), into.clone(), None).unwrap();
    assert_eq!(feeder.place(at(2, 0)).unwrap(), Placed { until: at(4, 0), all: true });
    let file = into.join("000000010000000000000003");
    assert!(fs::read(file).unwrap() == content(&world.lineage, 3, at(4, 0)));
}

#[test]
fn objects_are_created_once_and_whole() {
    let world = World::new();
    let (store, home) = (&world.store, world.dir.path().join("to/c1"));
    let lost = store.create("wal/x.zst", b"1").unwrap_err();
    assert_eq!(
        lost.to_string(),
        format!("the archive's directory {} does not exist", home.display())
    );
    store.create("archive.json", b"{}").unwrap();
    for _ in 0..2 {
        store.create("wal/a/x.zst", b"1").unwrap();
    }
    let conflict = store.create("wal/a/x.zst", b"2").unwrap_err();
    assert!(matches!(conflict, StoreError::Conflict { .. }));
    let mut upload = store.upload("wal/b/y.zst").unwrap();
    upload.write_all(b"half").unwrap();
    assert_eq!(world.names(), ["wal/a/x.zst"]);
    drop(upload);
    assert_eq!(fs::read_dir(home.join(".unfinished")).unwrap().count(), 0);
    store.replace("head.json", b"1").unwrap();
    store.replace("head.json", b"2").unwrap();
    assert_eq!(fs::read(home.join("head.json")).unwrap(), b"2");
    assert_eq!(store.names("").unwrap(), ["archive.json", "head.json", "wal/"]);
    for _ in 0..2 {
        store.remove("wal/a/x.zst").unwrap();
    }
    assert!(matches!(store.read("wal/a/x.zst"), Err(StoreError::NotFound { .. })));
    fs::remove_dir_all(world.dir.path().join("to")).unwrap();
    assert!(matches!(store.list("wal"), Err(StoreError::Missing { .. })));
}

#[test]
fn nodes_prove_that_they_share_a_directory() {
    let dir = tempfile::tempdir().unwrap();
    let (one, two) = (dir.path().join("1"), dir.path().join("2"));
    let (one, two) = (one.to_str().unwrap(), two.to_str().unwrap());
    let store = |to| open(to, "c1", &Access::default()).unwrap();
    let (first, second) = (&*store(one), &*store(two));
    let others = ["n1".to_owned()];
    let missing = probe(first, "n1", &[]).unwrap_err();
    assert!(matches!(missing, StoreError::Missing { .. }));
    fs::create_dir(one).unwrap();
    fs::create_dir(two).unwrap();
    for _ in 0..2 {
        probe(first, "n1", &[]).unwrap();
    }
    probe(first, "n2", &others).unwrap();
    let error = probe(second, "n2", &others).unwrap_err();
    assert_eq!(error.to_string(), format!("{two}/c1 lacks the test file that n1 wrote"));
    end_probe(second, "n2").unwrap();
    assert_eq!(fs::read_dir(two).unwrap().count(), 0, "nothing stays of a test that failed");
    end_probe(first, "n1").unwrap();
    assert!(probe(first, "n2", &others).is_err());
}

impl World {
    /// An archiver that has stored the WAL up to a position.
    fn archiver_at(&self, end: Lsn) -> Archiver {
        self.write(end);
        let mut archiver = self.archiver();
        archiver.advance(end).unwrap();
        archiver
    }
}

#[test]
fn a_file_that_is_renamed_while_it_is_read_does_not_count() {
    let world = World::new();
    world.write(at(3, 100));
    let wal = pg_wal::PgWal { dir: world.pg_wal(), segment_bytes: SIZE };
    let segment = |number| Segment { timeline: TimelineId(1), number };
    let file = wal.open(segment(2)).unwrap().unwrap();
    assert!(file.read((0, SIZE), |_| Ok(())).unwrap());
    let renamed = file.read((0, SIZE), |_| {
        let _ = fs::rename(world.path(segment(2)), world.path(segment(9)));
        Ok(())
    });
    assert!(!renamed.unwrap());
    assert!(wal.open(segment(9)).unwrap().is_none(), "its content is that of segment 2");
    let made = File::create(world.path(segment(10))).unwrap();
    made.write_all_at(&[0; 100], 0).unwrap();
    assert!(wal.open(segment(10)).unwrap().is_none(), "made for the future");
}

#[test]
fn a_listing_needs_every_record() {
    let world = World::new();
    world.archiver_at(at(3, 0));
    let id = "20261221T023000Z".parse().unwrap();
    let name = Object::Record(id).name(SIZE);
    world.store.create(&name, br#"{"format": 3}"#).unwrap();
    let error = listing(&*world.store).unwrap_err().to_string();
    assert!(error.contains(&name) && error.contains("upgrade Quorate"), "{error}");
    assert!(Path::new(&name).starts_with("backup"));
}

/// A store whose disk has no room for compressed objects.
#[derive(Debug)]
struct Full(Arc<dyn Store>, std::sync::atomic::AtomicBool);

struct FullUpload;

impl Write for FullUpload {
    fn write(&mut self, _: &[u8]) -> std::io::Result<usize> {
        Err(rustix::io::Errno::NOSPC.into())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Upload for FullUpload {
    fn finish(self: Box<Self>) -> Result<u64, StoreError> {
        Ok(0)
    }
}

impl Store for Full {
    fn place(&self, name: &str) -> String {
        self.0.place(name)
    }

    fn replace(&self, name: &str, content: &[u8]) -> Result<(), StoreError> {
        self.0.replace(name, content)
    }

    fn upload(&self, name: &str) -> Result<Box<dyn Upload>, StoreError> {
        let is_full = self.1.load(std::sync::atomic::Ordering::Relaxed);
        if is_full && name.ends_with(".zst") {
            Ok(Box::new(FullUpload))
        } else {
            self.0.upload(name)
        }
    }

    fn read(&self, name: &str) -> Result<Box<dyn std::io::Read + Send>, StoreError> {
        self.0.read(name)
    }

    fn list(&self, folder: &str) -> Result<Vec<Found>, StoreError> {
        self.0.list(folder)
    }

    fn names(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        self.0.names(folder)
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        self.0.remove(name)
    }
}

#[test]
fn a_full_disk_is_named_and_waited_for() {
    let mut world = World::new();
    let full = Arc::new(Full(Arc::clone(&world.store), true.into()));
    world.store = full.clone();
    let end = world.write(at(3, 100));
    let mut archiver = world.archiver();
    let error = archiver.advance(end).unwrap_err();
    assert!(error.to_string().starts_with("cannot write ") && error.retry() == Retry::Backoff);
    assert!(error.hint().starts_with("Free space in the archive"), "{}", error.hint());
    assert_eq!((archiver.stored(), world.names().len()), (at(2, 0), 0));
    full.1.store(false, std::sync::atomic::Ordering::Relaxed);
    assert_eq!(archiver.advance(end).unwrap().stored, end);
    assert_eq!(world.restored(at(2, 0)), end);
}
