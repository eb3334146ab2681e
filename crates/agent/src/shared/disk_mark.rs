//! The file `disk` (rule R18): this node's mark, and the last marks of its peers.
//!
//! The file has two slots that are overwritten in turn, so a torn write leaves the former tick, and
//! a full disk needs no new block.
//!
//! ```text
//! slot: [checksum u64][length u32][JSON]
//! ```

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_core::NodeId;
use quorate_core::disk::Mark;
use quorate_core::slowness::Lasting;
use quorate_link::{Disks, Sighting};
use serde::{Deserialize, Serialize};

use crate::shared::durable_file;
use crate::shared::limits::DISK_TICK_EVERY;
use crate::shared::promise::checksum;

/// Enough for the sightings of the largest cluster.
const SLOT_BYTES: usize = 8192;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Content {
    mark: Mark,
    peers: BTreeMap<NodeId, Sighting>,
}

/// Creates the file of a node that joins or founds a cluster at this time.
pub fn create(path: &Path, joined: u64) -> io::Result<()> {
    replace(path, &Content { mark: Mark { joined, ..Mark::default() }, ..Content::default() })
}

/// Writes the mark of a new run, shows it to the peers, and ticks until the process ends.
///
/// A node that cannot write the file shows no mark until it can: it cannot confirm or promise
/// anything either.
pub fn start(path: PathBuf, disks: Disks) -> io::Result<()> {
    let kept = read(&path)?;
    disks.remember(kept.as_ref().map(|content| content.peers.clone()).unwrap_or_default());
    let mut ticker = Ticker { path, disks, kept, running: None };
    let mut failing = ticker.tick_or_warn(false);
    std::thread::Builder::new().name("disk-ticks".to_owned()).spawn(quorate_tasks::thread(
        "disk-ticks",
        move || {
            loop {
                std::thread::sleep(DISK_TICK_EVERY);
                let began = Instant::now();
                failing = ticker.tick_or_warn(failing);
                ticks().note(began.elapsed());
            }
        },
    ))?;
    Ok(())
}

/// How long a flush in the node's directory takes. Each tick makes one, also on a witness.
pub(crate) fn flush_time() -> Duration {
    ticks().get()
}

fn ticks() -> MutexGuard<'static, Lasting> {
    static TICKS: LazyLock<Mutex<Lasting>> = LazyLock::new(Mutex::default);
    TICKS.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Ticker {
    path: PathBuf,
    disks: Disks,
    /// What the former process left.
    kept: Option<Content>,
    /// The open file and its mark, once the run is on disk.
    running: Option<(File, Mark)>,
}

impl Ticker {
    /// Returns whether the tick failed.
    fn tick_or_warn(&mut self, failed_before: bool) -> bool {
        let Err(error) = self.tick() else { return false };
        if !failed_before {
            let file = self.path.display();
            tracing::warn!(%error, "cannot write {file}: check the disk. Quorate keeps trying");
        }
        true
    }

    fn tick(&mut self) -> io::Result<()> {
        let mark = if let Some((file, mark)) = &mut self.running {
            let mut next = mark.clone();
            next.run.tick = next.run.tick.saturating_add(1);
            write(file, &Content { mark: next.clone(), peers: self.disks.sightings() })?;
            mark.clone_from(&next);
            next
        } else {
            if self.kept.is_none() {
                replace(&self.path, &Content::default())?;
            }
            let file = OpenOptions::new().write(true).open(&self.path)?;
            let id = RandomState::new().hash_one(std::process::id()) as u32;
            let mark = self.kept.get_or_insert_default().mark.next_run(id, place(&file)?);
            write(&file, &Content { mark: mark.clone(), peers: self.disks.sightings() })?;
            self.running = Some((file, mark.clone()));
            mark
        };
        self.disks.show(mark);
        Ok(())
    }
}

/// A number that differs for a copy of the file, and after the host has booted again.
fn place(file: &File) -> io::Result<u64> {
    let meta = file.metadata()?;
    let mut bytes = std::fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    bytes.extend([meta.dev(), meta.ino()].into_iter().flat_map(u64::to_be_bytes));
    Ok(checksum(&bytes))
}

/// The newer slot. `None` if the file is missing or both slots are damaged.
fn read(path: &Path) -> io::Result<Option<Content>> {
    match std::fs::read(path) {
        Ok(bytes) => {
            Ok(bytes.chunks(SLOT_BYTES).filter_map(decode).max_by_key(|c| c.mark.run.tick))
        }
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e),
    }
}

fn replace(path: &Path, content: &Content) -> io::Result<()> {
    let mut slot = encode(content)?;
    slot.resize(SLOT_BYTES, 0);
    durable_file::replace(path, &slot.repeat(2))
}

fn write(file: &File, content: &Content) -> io::Result<()> {
    let offset = u64::from(content.mark.run.tick % 2) * SLOT_BYTES as u64;
    file.write_all_at(&encode(content)?, offset)?;
    file.sync_data()
}

fn encode(content: &Content) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(content)?;
    let length = (json.len() as u32).to_be_bytes();
    let slot = [&checksum(&json).to_be_bytes()[..], &length, &json].concat();
    match slot.len() <= SLOT_BYTES {
        true => Ok(slot),
        false => Err(io::Error::other("the marks of the peers do not fit")),
    }
}

fn decode(slot: &[u8]) -> Option<Content> {
    let (sum, rest) = slot.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let json = rest.get(..u32::from_be_bytes(*length) as usize)?;
    (checksum(json) == u64::from_be_bytes(*sum)).then(|| serde_json::from_slice(json).ok())?
}

#[cfg(test)]
mod tests {
    use quorate_core::disk::Run;
    use quorate_core::limits::{DISK_RUNS_MAX, NODES_MAX};

    use super::*;

    fn process(path: &Path) -> Ticker {
        let kept = read(path).unwrap();
        Ticker { path: path.to_owned(), disks: Disks::default(), kept, running: None }
    }

    fn tick(ticker: &mut Ticker) -> Mark {
        ticker.tick().unwrap();
        ticker.running.as_ref().unwrap().1.clone()
    }

    #[test]
    fn the_next_process_continues_the_last_tick_even_after_a_torn_write() {
        let dir = tempfile::tempdir().unwrap();
        let (path, copy) = (dir.path().join("disk"), dir.path().join("copy"));
        create(&path, 77).unwrap();
        let mut first = process(&path);
        tick(&mut first);
        std::fs::copy(&path, &copy).unwrap();
        let shown = tick(&mut first);
        let torn = u64::from((shown.run.tick + 1) % 2) * SLOT_BYTES as u64 + 20;
        first.running.unwrap().0.write_all_at(b"torn", torn).unwrap();
        let (next, copied) = (tick(&mut process(&path)), tick(&mut process(&copy)));
        assert!(next.continues(&shown) && next.joined == 77 && next.place == shown.place);
        assert!(!copied.continues(&shown) && copied.place != shown.place);
    }

    #[test]
    fn a_node_of_an_older_release_gets_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("disk");
        let mark = tick(&mut process(&path));
        assert_eq!((mark.joined, read(&path).unwrap().unwrap().mark), (0, mark.clone()));
    }

    #[test]
    fn the_largest_cluster_fits_a_slot() {
        let run = Run { id: u32::MAX, tick: u32::MAX };
        let earlier = vec![run; DISK_RUNS_MAX];
        let mark = Mark { joined: u64::MAX, place: u64::MAX, run, earlier, forgotten: u32::MAX };
        let sighting = Sighting { mark: mark.brief(), at: [0xffff; 8].into() };
        let name = |n| NodeId::new(&format!("n{n:030}")).unwrap();
        let peers = (0..NODES_MAX).map(|n| (name(n), sighting.clone())).collect();
        let content = Content { mark, peers };
        assert_eq!(decode(&encode(&content).unwrap()), Some(content));
    }
}
