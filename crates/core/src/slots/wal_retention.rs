//! How much WAL a node keeps for absent and late standbys, so that they can continue instead of
//! copying the database again.
//!
//! PostgreSQL keeps `wal_keep_size` and removes older WAL at each checkpoint. Quorate raises this
//! setting in steps for the standby that is furthest behind, up to a budget. A standby that needs
//! more is given up. Every data node does this, because each of them may be the next writer.
//!
//! A server writes some WAL even while clients cannot write: for checkpoints, hint bits and vacuum.
//! So with little free space, it keeps only the WAL that standbys lack, and checkpoints early.
//! PostgreSQL then reuses old WAL files instead of creating new ones.
//!
//! A standby that streams is given up for a lack of space only as the last resort: it will soon need
//! no old WAL, and commits may need the standby.

use std::collections::{BTreeMap, BTreeSet};

use super::{DiskSpec, DiskStanding};
use crate::because::Because;
use crate::human_readable::bytes;
use crate::limits::{
    DISK_STOP_BYTES_MIN, LOG_CHECKPOINT_LEAST, LOG_KEPT_AHEAD, LOG_KEPT_LEAST, LOG_KEPT_SHARE,
    LOG_KEPT_SHORT,
};
use crate::{Lsn, NodeId};

/// Where the WAL of another node ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyEnd {
    /// At this position.
    At(Lsn),
    /// Unknown, because the node sends no heartbeats or no position. Its last position counts.
    Unheard,
    /// The node is copying the database again, and gets the WAL with it.
    Copied,
}

/// Facts for the decision.
#[derive(Debug)]
pub struct KeepView<'a> {
    /// End of this node's WAL.
    pub end: Lsn,
    /// All other data nodes.
    pub copies: &'a BTreeMap<NodeId, CopyEnd>,
    /// Those of them that receive WAL now.
    pub streaming: &'a BTreeSet<NodeId>,
    /// The archive's position: it needs all WAL, too. `None`: the cluster has no archive.
    pub archive: Option<CopyEnd>,
    /// The disk that holds this node's WAL.
    pub disk: &'a DiskStanding,
    /// The section `disk` of the cluster document.
    pub spec: &'a DiskSpec,
}

/// Settings for the amount of a server's WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogBounds {
    /// Bytes of WAL that it keeps for standbys.
    pub keep: u64,
    /// Bytes of WAL after which it checkpoints. `None`: as in the cluster document.
    pub checkpoint: Option<u64>,
}

/// Free space for WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Room {
    /// There is enough.
    Plenty,
    /// There is enough only for WAL that is needed. This state lasts until there is plenty again,
    /// so that freed space is not used up at once.
    Short,
    /// Writes have stopped, or should have, and the space still shrinks.
    None,
}

/// Decides how much WAL to keep, over time.
#[derive(Debug)]
pub struct Keeper {
    room: Room,
    /// Bytes of WAL that are kept.
    keep: u64,
    /// The last known position of each standby, and with the key `None` of the archive.
    ends: BTreeMap<Option<NodeId>, Lsn>,
    /// Standbys that were given up, with their positions. One counts again at another position
    /// within the budget.
    lost: BTreeMap<Option<NodeId>, Lsn>,
}

impl Keeper {
    /// Begins with the amount that an earlier process kept.
    pub fn new(keep: u64) -> Self {
        let keep = keep.max(LOG_KEPT_LEAST);
        Self { room: Room::Plenty, keep, ends: BTreeMap::new(), lost: BTreeMap::new() }
    }

    /// Returns the new settings, and the standbys that are given up now. `None` is the archive.
    pub fn see(&mut self, view: &KeepView<'_>) -> (LogBounds, Vec<(Option<NodeId>, Because)>) {
        self.follow(view);
        self.room = self.room.now(view.spec, view.disk);
        let budget = Budget::of(view.spec, view.disk, self.room);
        let for_streams = match is_last_resort(view.spec, view.disk) {
            true => budget,
            false => Budget::of(view.spec, view.disk, Room::Plenty),
        };
        let mut given_up = Vec::new();
        let mut furthest = 0;
        let mut most = budget.bytes;
        for (node, at) in &self.ends {
            let behind = view.end.bytes_since(*at);
            let streams = node.is_some_and(|node| view.streaming.contains(&node));
            let budget = if streams { for_streams } else { budget };
            if behind <= budget.bytes && self.lost.get(node) != Some(at) {
                self.lost.remove(node);
                furthest = furthest.max(behind);
                most = most.max(with_margin(behind).min(budget.bytes));
            } else if self.lost.insert(*node, *at).is_none() {
                given_up.push((*node, Because::new("disk-05", budget.refuses(*node, behind))));
            }
        }
        self.keep = match self.room {
            Room::Plenty => self.plenty(furthest),
            Room::Short | Room::None => self.scarce(furthest),
        };
        self.keep = self.keep.min(most);
        (LogBounds { keep: self.keep, checkpoint: budget.checkpoint }, given_up)
    }

    fn plenty(&self, furthest: u64) -> u64 {
        let wanted = step(furthest.saturating_add(LOG_KEPT_AHEAD), LOG_KEPT_LEAST);
        // The amount shrinks only when all standbys have caught up. Otherwise a standby near a step
        // would change the setting each second.
        let calm = furthest < LOG_KEPT_AHEAD / 2;
        if calm { LOG_KEPT_LEAST } else { wanted.max(self.keep) }
    }

    fn scarce(&self, furthest: u64) -> u64 {
        let wanted = with_margin(furthest);
        // The amount shrinks only by two steps or more, for the same reason.
        if wanted > self.keep || wanted <= self.keep / 4 { wanted } else { self.keep }
    }

    fn follow(&mut self, view: &KeepView<'_>) {
        let copies = view.copies.iter().map(|(node, end)| (Some(*node), *end));
        let all: BTreeMap<_, _> = copies.chain(view.archive.map(|end| (None, end))).collect();
        self.ends.retain(|node, _| all.contains_key(node));
        // A standby that was never heard may need all WAL that the earlier process kept.
        let first = Lsn(view.end.0.saturating_sub(self.keep.saturating_sub(LOG_KEPT_LEAST)));
        for (node, end) in all {
            match end {
                CopyEnd::At(at) => {
                    self.ends.insert(node, at);
                }
                CopyEnd::Unheard => {
                    self.ends.entry(node).or_insert(first);
                }
                CopyEnd::Copied => {
                    self.ends.remove(&node);
                }
            }
        }
        let ends = &self.ends;
        self.lost.retain(|node, _| ends.contains_key(node));
    }
}

impl Room {
    fn now(self, spec: &DiskSpec, standing: &DiskStanding) -> Self {
        let (free, limits) = (standing.disk.free, spec.limits(standing.disk.total));
        // A full disk stops PostgreSQL, even if `stop_bytes` is 0.
        let stop = limits.stop.max(DISK_STOP_BYTES_MIN);
        match free {
            _ if free < stop / 2 => Self::None,
            _ if free < limits.resume.max(stop) => Self::Short,
            _ if free < limits.warn.max(stop) && self != Self::Plenty => Self::Short,
            _ => Self::Plenty,
        }
    }
}

/// Whether PostgreSQL is about to end for a lack of space, although the reserve is spent.
fn is_last_resort(spec: &DiskSpec, standing: &DiskStanding) -> bool {
    let stop = spec.limits(standing.disk.total).stop.max(DISK_STOP_BYTES_MIN);
    standing.disk.free.saturating_add(standing.reserve) < stop / 4
}

/// The WAL to keep on a short disk for a standby that lacks so many bytes.
fn with_margin(behind: u64) -> u64 {
    step(behind.saturating_add(LOG_KEPT_SHORT), LOG_KEPT_SHORT)
}

/// Greatest amount of WAL that is kept for absent standbys.
#[derive(Clone, Copy)]
struct Budget {
    bytes: u64,
    checkpoint: Option<u64>,
    /// Whether the disk has space only for the least amount.
    short: bool,
}

impl Budget {
    fn of(spec: &DiskSpec, standing: &DiskStanding, room: Room) -> Self {
        let total = standing.disk.total;
        let early = (spec.limits(total).stop / 2).max(LOG_CHECKPOINT_LEAST);
        let (bytes, checkpoint) = match room {
            Room::Plenty => (spec.keep_bytes.unwrap_or(total / LOG_KEPT_SHARE), None),
            Room::Short => (LOG_KEPT_LEAST, Some(early)),
            Room::None => (LOG_KEPT_SHORT, Some(early)),
        };
        let least = if room == Room::None { LOG_KEPT_SHORT } else { LOG_KEPT_LEAST };
        Self { bytes: bytes.max(least), checkpoint, short: room != Room::Plenty }
    }

    fn refuses(&self, node: Option<NodeId>, behind: u64) -> String {
        let (behind, kept) = (bytes(behind), bytes(self.bytes));
        let whom = if node.is_some() { "absent standbys" } else { "the archive" };
        let why = match self.short {
            true => "the disk has no space to keep that WAL".to_owned(),
            false => format!("Quorate keeps at most {kept} for {whom}"),
        };
        let Some(node) = node else {
            return format!(
                "the archive lacks {behind} of WAL, and {why}. You cannot restore to any moment \
                 after the gap until the next backup finishes"
            );
        };
        format!(
            "{node} lacks {behind} of WAL, and {why}. The standby must copy the data directory \
             when it returns"
        )
    }
}

/// The smallest `least` times a power of two that is at least `bytes`.
fn step(bytes: u64, least: u64) -> u64 {
    let steps = bytes.div_ceil(least).max(1);
    steps.checked_next_power_of_two().unwrap_or(steps).saturating_mul(least)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::Disk;

    const MB: u64 = 1024 * 1024;
    const GB: u64 = 1024 * MB;

    /// A node with two standbys, and a disk of 100 GB.
    struct World {
        keeper: Keeper,
        spec: DiskSpec,
        free: u64,
        copies: BTreeMap<NodeId, CopyEnd>,
        streaming: BTreeSet<NodeId>,
        archive: Option<CopyEnd>,
        /// Megabytes after which the server makes a checkpoint.
        checkpoint: Option<u64>,
    }

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    impl World {
        fn new(keep: u64) -> Self {
            let copies = ["n2", "n3"].map(|name| (node(name), CopyEnd::Unheard));
            Self {
                keeper: Keeper::new(keep),
                spec: DiskSpec::default(),
                free: 50 * GB,
                copies: copies.into(),
                streaming: BTreeSet::new(),
                archive: None,
                checkpoint: None,
            }
        }

        /// Kept WAL in megabytes, and messages about standbys that were given up. `end` is the end
        /// of the WAL in megabytes.
        fn at(&mut self, end: u64) -> (u64, Vec<String>) {
            let disk = Disk { free: self.free, total: 100 * GB };
            let (bounds, given_up) = self.keeper.see(&KeepView {
                end: Lsn(end * MB),
                copies: &self.copies,
                streaming: &self.streaming,
                archive: self.archive,
                disk: &DiskStanding { disk, ..DiskStanding::default() },
                spec: &self.spec,
            });
            self.checkpoint = bounds.checkpoint.map(|bytes| bytes / MB);
            let texts = given_up.into_iter().map(|(_, because)| because.sentence);
            (bounds.keep / MB, texts.collect())
        }

        fn put(&mut self, name: &str, end: CopyEnd) {
            self.copies.insert(node(name), end);
        }

        fn both(&mut self, end: u64) {
            for name in ["n2", "n3"] {
                self.put(name, CopyEnd::At(Lsn(end * MB)));
            }
        }
    }

    #[test]
    fn wal_is_kept_for_an_absent_standby_until_it_has_caught_up() {
        let mut world = World::new(0);
        world.both(10_000);
        assert_eq!(world.at(10_010), (512, vec![]));
        world.put("n2", CopyEnd::Unheard);
        world.put("n3", CopyEnd::At(Lsn(99_000 * MB)));
        assert_eq!(world.at(10_256), (512, vec![]));
        // The setting rises early, before a checkpoint could remove WAL that is needed.
        assert_eq!(world.at(10_257), (1024, vec![]));
        assert_eq!(world.at(10_768), (1024, vec![]));
        assert_eq!(world.at(10_769), (2048, vec![]));
        // The standby returns, and streams.
        world.put("n2", CopyEnd::At(Lsn(10_500 * MB)));
        assert_eq!(world.at(10_769), (2048, vec![]), "it has not caught up yet");
        world.put("n2", CopyEnd::At(Lsn(10_700 * MB)));
        assert_eq!(world.at(10_769), (512, vec![]));
    }

    #[test]
    fn removed_nodes_and_new_copies_need_no_wal() {
        let mut world = World::new(0);
        world.both(1000);
        assert_eq!(world.at(3000).0, 4096);
        world.copies.remove(&node("n2"));
        assert_eq!(world.at(3000).0, 4096);
        world.put("n3", CopyEnd::Copied);
        assert_eq!(world.at(3000).0, 512);
        // The copy is complete, but its server has not started yet.
        world.put("n3", CopyEnd::Unheard);
        assert_eq!(world.at(3100).0, 512);
    }

    #[test]
    fn a_standby_beyond_the_budget_is_given_up_with_one_message() {
        let mut world = World::new(0);
        world.both(1000);
        assert_eq!(world.at(1000 + 10_240), (10_240, vec![]), "a tenth of the disk");
        world.put("n3", CopyEnd::At(Lsn(11_241 * MB)));
        let (keep, texts) = world.at(11_241);
        assert_eq!(
            (keep, texts),
            (
                512,
                vec![
                    "n2 lacks 10.0 GB of WAL, and Quorate keeps at most 10.0 GB for absent \
                     standbys. The standby must copy the data directory when it returns"
                        .to_owned()
                ]
            )
        );
        world.put("n3", CopyEnd::At(Lsn(11_300 * MB)));
        // The standby has a little more WAL than it last reported, but still too little.
        world.put("n2", CopyEnd::At(Lsn(1001 * MB)));
        assert_eq!(world.at(11_300), (512, vec![]));
        world.put("n2", CopyEnd::Copied);
        world.at(11_300);
        world.put("n2", CopyEnd::At(Lsn(11_300 * MB)));
        assert_eq!(world.at(12_000), (1024, vec![]), "it counts again");

        world.spec.keep_bytes = Some(0);
        assert_eq!(world.at(12_001).0, 512, "the least amount is always kept");
    }

    #[test]
    fn the_archive_is_one_more_copy_that_may_be_away() {
        let mut world = World::new(0);
        world.both(1000);
        world.archive = Some(CopyEnd::At(Lsn(1000 * MB)));
        assert_eq!(world.at(1000), (512, vec![]));
        world.both(3000);
        assert_eq!(world.at(3000), (4096, vec![]), "its store is full");
        // The next writer has not looked into the archive yet.
        world.archive = Some(CopyEnd::Unheard);
        assert_eq!(world.at(3000), (4096, vec![]));
        world.both(20_000);
        let (keep, told) = world.at(20_000);
        assert_eq!(keep, 512);
        let expected = "the archive lacks 18.6 GB of WAL, and Quorate keeps at most 10.0 GB for the archive. \
             You cannot restore to any moment after the gap until the next backup finishes";
        assert_eq!(told, [expected]);
        assert_eq!(world.at(20_001), (512, vec![]), "reported once");
        world.archive = None;
        assert_eq!(world.at(20_001), (512, vec![]));
    }

    #[test]
    fn with_little_space_only_wal_that_standbys_lack_is_kept() {
        let mut world = World::new(0);
        world.both(1000);
        world.at(1000);
        world.put("n3", CopyEnd::At(Lsn(2000 * MB)));
        assert_eq!(world.at(2000), (2048, vec![]));
        assert_eq!(world.checkpoint, None);
        world.free = GB;
        let (keep, texts) = world.at(2000);
        assert_eq!((keep, texts.len()), (16, 1));
        assert!(texts[0].starts_with("n2 lacks 1000.0 MB of WAL, and the disk has no space"));
        assert_eq!(world.checkpoint, Some(512));
        // A standby that is absent for a moment can continue.
        assert_eq!(world.at(2100), (128, vec![]));
        world.free = 3 * GB;
        world.put("n3", CopyEnd::At(Lsn(2150 * MB)));
        assert_eq!(world.at(2150), (16, vec![]), "freed space is not used up at once");
        assert_eq!(world.at(2250).0, 128);
        world.free = GB / 3;
        let (keep, texts) = world.at(2250);
        assert_eq!((keep, texts.len()), (16, 1), "the server itself has priority");
        world.free = 50 * GB;
        assert_eq!(world.at(2250), (512, vec![]), "the missing WAL is gone already");
        assert_eq!(world.checkpoint, None);
    }

    #[test]
    fn a_streaming_standby_is_given_up_only_as_the_last_resort() {
        let mut world = World::new(0);
        world.both(1000);
        world.streaming.insert(node("n2"));
        assert_eq!(world.at(2000), (2048, vec![]));
        world.free = GB;
        let (keep, texts) = world.at(2000);
        assert_eq!((keep, texts.len()), (1024, 1));
        assert!(texts[0].starts_with("n3 lacks"), "{texts:?}");
        world.free = GB / 3;
        assert_eq!(world.at(2000), (1024, vec![]));
        world.put("n2", CopyEnd::At(Lsn(1900 * MB)));
        assert_eq!(world.at(2000), (128, vec![]), "what it has received is not kept");
        world.free = GB / 5;
        let (keep, texts) = world.at(2000);
        assert_eq!(keep, 16);
        assert!(texts[0].starts_with("n2 lacks 100.0 MB of WAL, and the disk has no space"));
    }

    #[test]
    fn a_new_process_keeps_as_much_as_the_earlier_one() {
        let mut world = World::new(2048 * MB);
        assert_eq!(world.at(10_000), (2048, vec![]));
        assert_eq!(world.at(10_257), (4096, vec![]), "the standbys may lack 1792 MB");
        world.both(10_257);
        assert_eq!(world.at(10_257), (512, vec![]));
    }
}
