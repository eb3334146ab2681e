//! The cost of listings.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::limits::FOLDERS_RECHECKED;
use crate::listing::{listing_after, to_json};

/// Four segments fill a folder.
const LARGE: u64 = 1 << 30;

/// A bucket that counts its listings.
#[derive(Debug)]
struct Counting {
    names: Mutex<Vec<String>>,
    lists: AtomicUsize,
}

fn whole(number: u64) -> String {
    Object::Whole(Segment { timeline: TimelineId(1), number }).name(LARGE)
}

impl Counting {
    fn with(folders: u64) -> Self {
        Self { names: Mutex::new((0..4 * folders).map(whole).collect()), lists: 0.into() }
    }

    /// The segment at the first gap, and the requests that the listing took.
    fn round(&self, full: &mut FullFolders) -> (u64, usize) {
        let listing = listing_after(self, full).unwrap();
        let until = listing.wal.whole_until(&listing.lineage, Lsn(0));
        (until.0 / LARGE, self.lists.swap(0, Ordering::Relaxed))
    }
}

impl Store for Counting {
    fn place(&self, name: &str) -> String {
        name.to_owned()
    }

    fn reads_at_once(&self) -> usize {
        limits::FETCHES_AT_ONCE
    }

    fn replace(&self, _: &str, _: &[u8]) -> Result<(), StoreError> {
        unreachable!("a listing writes nothing")
    }

    fn upload(&self, _: &str) -> Result<Box<dyn Upload>, StoreError> {
        unreachable!("a listing writes nothing")
    }

    fn read(&self, _: &str) -> Result<Box<dyn std::io::Read + Send>, StoreError> {
        let cluster = "c1".to_owned();
        let record = ArchiveRecord { format: 1, cluster, system_id: 7, segment_bytes: LARGE };
        Ok(Box::new(std::io::Cursor::new(to_json(&record))))
    }

    fn list(&self, _: &str) -> Result<Vec<Found>, StoreError> {
        Ok(Vec::new())
    }

    fn names(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        self.lists.fetch_add(1, Ordering::Relaxed);
        let (all, folder) = (self.names.lock().unwrap(), format!("{folder}/"));
        let below =
            all.iter().filter_map(|name| name.strip_prefix(&folder)?.split_inclusive('/').next());
        let mut names: Vec<String> = below.map(str::to_owned).collect();
        names.dedup();
        Ok(names)
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        self.names.lock().unwrap().retain(|other| other != name);
        Ok(())
    }
}

#[test]
fn a_periodic_listing_costs_the_same_with_ten_times_the_wal() {
    for folders in [10, 100] {
        let (store, mut full) = (Counting::with(folders), FullFolders::default());
        assert_eq!(store.round(&mut full), (4 * folders, folders as usize + 2));
        for _ in 0..30 {
            assert_eq!(store.round(&mut full), (4 * folders, 3 + FOLDERS_RECHECKED));
        }
    }
}

#[test]
fn a_periodic_listing_notices_any_deleted_segment_in_one_turn() {
    let folders = 3 * FOLDERS_RECHECKED as u64;
    for lost in 0..4 * folders {
        let (store, mut full) = (Counting::with(folders), FullFolders::default());
        for _ in 0..=lost % 5 {
            store.round(&mut full);
        }
        store.remove(&whole(lost)).unwrap();
        let gaps: Vec<u64> = (0..6).map(|_| store.round(&mut full).0).collect();
        assert_eq!(gaps[2..], [lost; 4]);
    }
}
