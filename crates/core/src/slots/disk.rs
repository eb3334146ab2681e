//! Free space on the disk that holds the WAL: alerts, the stop of writes, and the reserve.
//!
//! If PostgreSQL cannot write WAL, it ends at once, and its restart needs space again. So writes
//! stop earlier, at `stop_bytes`. Reads, the ends of open transactions and commands that free space
//! still work. In addition, each node keeps a reserve, a file of a few WAL segments, and deletes it
//! when the disk is almost full.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::growth_rate::lasts;
use super::{Kind, Pace, Slot};
use crate::because::Because;
use crate::document::Invalid;
use crate::human_readable::{bytes, seconds};
use crate::limits::{
    DISK_CALM, DISK_HAND_OVER_AFTER, DISK_RESERVE_BYTES_MAX, DISK_RESERVE_SHARE,
    DISK_STOP_BYTES_MAX, DISK_STOP_BYTES_MIN, DISK_STOP_SHARE, DISK_WARN_FACTOR,
};
use crate::{Moment, NodeId};

/// The file system that holds a server's WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, JsonSchema)]
pub struct Disk {
    /// Bytes that PostgreSQL may still write.
    pub free: u64,
    /// Bytes in all.
    pub total: u64,
}

/// The section `disk` of the cluster document.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct DiskSpec {
    /// Bytes of free space below which an alert fires. Unset: four times `stop_bytes`. Changes
    /// live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warn_bytes: Option<u64>,
    /// Bytes of free space below which writes stop, on the writer or a standby that commits need.
    /// 0: never. Unset: a twentieth of the disk, at least 64 MB and at most 1 GB. Changes live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_bytes: Option<u64>,
    /// Bytes of each node's reserve. 0: none. Unset: a fiftieth of the disk, at most 64 MB. Changes
    /// live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reserve_bytes: Option<u64>,
    /// Greatest number of bytes of WAL that each node keeps for absent and late standbys. 512 MB
    /// are always kept. Unset: a tenth of the disk. Changes live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_bytes: Option<u64>,
}

impl DiskSpec {
    /// Whether no field is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn validate(&self, problems: &mut Vec<Invalid>) {
        let mut bad = |field: &str, problem: String| {
            problems.push(Invalid { field: format!("disk.{field}"), problem });
        };
        if let (Some(warn), Some(stop)) = (self.warn_bytes, self.stop_bytes)
            && warn < stop
        {
            bad(
                "warn_bytes",
                format!("use at least stop_bytes ({stop}), to get the warning in time"),
            );
        }
        if self.reserve_bytes.is_some_and(|bytes| bytes > DISK_RESERVE_BYTES_MAX) {
            bad("reserve_bytes", format!("use {DISK_RESERVE_BYTES_MAX} or less"));
        }
    }

    /// The limits of a disk of this size.
    pub fn limits(&self, total: u64) -> DiskLimits {
        let share = (total / DISK_STOP_SHARE).clamp(DISK_STOP_BYTES_MIN, DISK_STOP_BYTES_MAX);
        let stop = self.stop_bytes.unwrap_or(share);
        let warn = self.warn_bytes.unwrap_or(stop.saturating_mul(DISK_WARN_FACTOR));
        DiskLimits { warn, stop, resume: stop.saturating_add(stop / 2) }
    }
}

/// Size of the reserve on a disk of this size.
pub fn reserve_of(spec: &DiskSpec, total: u64) -> u64 {
    spec.reserve_bytes.unwrap_or((total / DISK_RESERVE_SHARE).min(DISK_RESERVE_BYTES_MAX))
}

/// Limits of free space, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskLimits {
    /// An alert fires below this.
    pub warn: u64,
    /// Writes stop below this.
    pub stop: u64,
    /// Writes may continue above this.
    pub resume: u64,
}

/// State of a disk, the worst last.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Default,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum DiskLevel {
    /// There is enough space.
    #[default]
    Fine,
    /// An alert fires.
    Low,
    /// Writes stop.
    Full,
}

/// An action on the disk's reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reserve {
    /// Nothing.
    Keep,
    /// Create it, with this many bytes.
    Make(u64),
    /// Delete it.
    Release,
}

/// A disk with its state.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize, JsonSchema)]
pub struct DiskStanding {
    /// Its free space and size.
    pub disk: Disk,
    /// Bytes of the reserve. 0: there is none.
    pub reserve: u64,
    /// Bytes of free space below which writes stop.
    pub stop: u64,
    /// Its state.
    pub level: DiskLevel,
    /// Milliseconds until it is full, at the growth of the last minutes.
    pub full_ms: Option<u64>,
    /// The reason for its state.
    pub because: Because,
}

impl DiskStanding {
    /// Whether open transactions have used up their share of `stop_bytes`, a quarter. The rest is
    /// for the time until they are cancelled, and for the statements that free space.
    pub fn is_nearly_gone(&self) -> bool {
        self.disk.free < self.stop - self.stop / 4
    }
}

/// Determines a disk's state over time.
#[derive(Debug, Default)]
pub struct DiskGuard {
    pace: Pace,
    stopped: bool,
    /// Since when there has been enough space again.
    room: Option<Moment>,
}

impl DiskGuard {
    /// Returns the disk's state, and what to do with the reserve. `reserve` is the reserve's
    /// present size (0: none).
    pub fn see(
        &mut self,
        disk: Disk,
        reserve: u64,
        spec: &DiskSpec,
        now: Moment,
    ) -> (DiskStanding, Reserve) {
        self.pace.note(disk.free, now);
        let limits = spec.limits(disk.total);
        let wanted = reserve_of(spec, disk.total);
        // A deleted reserve must be created again first, so its space does not count as free.
        let owed = wanted.saturating_sub(reserve);
        let room = disk.free.saturating_sub(owed);
        self.stop_or_resume(disk.free, room, limits, now);
        let full_ms = lasts(disk.free, self.pace.shrinks());
        let level = match (self.stopped, disk.free < limits.warn) {
            (true, _) => DiskLevel::Full,
            (false, true) => DiskLevel::Low,
            (false, false) => DiskLevel::Fine,
        };
        let resume = limits.resume.saturating_add(owed);
        let because = sentence(level, disk, DiskLimits { resume, ..limits }, full_ms);
        let becomes = match reserve {
            0 if wanted > 0 && room >= limits.warn => Reserve::Make(wanted),
            0 => Reserve::Keep,
            // The disk fills although writes have stopped, or never stop.
            _ if disk.free < limits.stop / 4 || wanted == 0 => Reserve::Release,
            _ => Reserve::Keep,
        };
        let stop = limits.stop;
        (DiskStanding { disk, reserve, stop, level, full_ms, because }, becomes)
    }

    fn stop_or_resume(&mut self, free: u64, room: u64, limits: DiskLimits, now: Moment) {
        if free < limits.stop {
            (self.stopped, self.room) = (true, None);
        } else if room < limits.resume {
            self.room = None;
        } else if self.stopped {
            let since = *self.room.get_or_insert(now);
            self.stopped = now.since(since) < DISK_CALM;
        }
        // With `stop_bytes = 0`, writes never stop.
        self.stopped &= limits.stop > 0;
    }
}

/// Facts for the decision whether another node should become the writer, because this disk is full.
#[derive(Debug)]
pub struct HandOver<'a> {
    /// The writer's disk.
    pub disk: &'a DiskStanding,
    /// How long its writes have been stopped.
    pub stopped: Duration,
    /// Nodes that could become the writer now, best first, with their disks.
    pub others: &'a [(NodeId, Option<DiskStanding>)],
    /// The writer's slots.
    pub slots: &'a [Slot],
    /// For each slot, the nodes where its consumer could continue.
    pub ready: &'a BTreeMap<String, BTreeSet<NodeId>>,
    /// Whether automation is paused, or the writer is changing already.
    pub busy: bool,
}

/// The node that should become the writer because its disk has space, and the reason. `None` if a
/// logical slot would be lost: then writes stay stopped, and an operator decides.
pub fn hand_over(view: &HandOver<'_>) -> Option<(NodeId, Because)> {
    let stays = |s: &Slot| s.kind == Kind::Logical && !s.temporary;
    let full = view.disk.level == DiskLevel::Full && view.stopped >= DISK_HAND_OVER_AFTER;
    if !full || view.busy {
        return None;
    }
    let goes_on = |node: &NodeId| {
        let ready = |s: &Slot| view.ready.get(&s.name).is_some_and(|on| on.contains(node));
        view.slots.iter().filter(|s| stays(s)).all(ready)
    };
    let room =
        |disk: &Option<DiskStanding>| disk.as_ref().is_some_and(|d| d.level == DiskLevel::Fine);
    let (node, _) = view.others.iter().find(|(node, disk)| room(disk) && goes_on(node))?;
    let free = bytes(view.disk.disk.free);
    let text = format!("the writer's disk has only {free} left, and {node} has enough space");
    Some((*node, Because::new("disk-04", text)))
}

/// True on the writer and on a standby, because it names no consequence.
fn sentence(level: DiskLevel, disk: Disk, limits: DiskLimits, full_ms: Option<u64>) -> Because {
    let (free, total) = (bytes(disk.free), bytes(disk.total));
    let (stop, resume) = (bytes(limits.stop), bytes(limits.resume));
    let until = full_ms.map_or_else(String::new, |ms| {
        let in_time = seconds(Duration::from_millis(ms));
        format!(". The disk will be full in {in_time} at the current growth rate")
    });
    match level {
        DiskLevel::Fine => Because::new("disk-01", format!("{free} of {total} are free{until}")),
        DiskLevel::Low => Because::new(
            "disk-02",
            format!("{free} of {total} are free, and the disk counts as full below {stop}{until}"),
        ),
        DiskLevel::Full if disk.free >= limits.resume => {
            Because::new("disk-03", format!("{free} of {total} have been free for only a moment"))
        }
        DiskLevel::Full => Because::new(
            "disk-03",
            format!("{free} of {total} are free, and the disk counts as full until {resume} are"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1024 * 1024;

    fn at(seconds: u64) -> Moment {
        Moment(seconds * 1_000_000_000)
    }

    fn disk(free_mb: u64) -> Disk {
        Disk { free: free_mb * MB, total: 10_240 * MB }
    }

    #[test]
    fn limits_follow_the_size_of_the_disk() {
        let spec = DiskSpec::default();
        assert_eq!(spec.limits(10_240 * MB).stop, 512 * MB);
        assert_eq!(spec.limits(100 * MB).stop, 64 * MB);
        assert_eq!(spec.limits(1 << 50).stop, 1024 * MB);
        assert_eq!(reserve_of(&spec, 10_240 * MB), 64 * MB);
        assert_eq!(reserve_of(&spec, 500 * MB), 10 * MB);
        let problems = &mut Vec::new();
        DiskSpec { warn_bytes: Some(1), stop_bytes: Some(2), ..spec }.validate(problems);
        assert_eq!(problems.len(), 1);
    }

    #[test]
    fn writes_stop_at_once_and_continue_after_a_while_with_space() {
        let (mut guard, spec) = (DiskGuard::default(), DiskSpec::default());
        let mut see = |free, second| guard.see(disk(free), 64 * MB, &spec, at(second)).0.level;
        assert_eq!(see(5000, 0), DiskLevel::Fine);
        assert_eq!(see(2000, 1), DiskLevel::Low);
        assert_eq!(see(511, 2), DiskLevel::Full);
        assert_eq!(see(600, 3), DiskLevel::Full, "above stop_bytes, but below the limit to resume");
        assert_eq!(see(800, 4), DiskLevel::Full);
        assert_eq!(see(500, 5), DiskLevel::Full, "the wait begins again");
        assert_eq!(see(800, 6), DiskLevel::Full);
        assert_eq!(see(800, 6 + DISK_CALM.as_secs()), DiskLevel::Low);
    }

    #[test]
    fn the_sentence_is_true_while_space_returns() {
        let (mut guard, spec) = (DiskGuard::default(), DiskSpec::default());
        let mut see =
            |free, reserve| guard.see(disk(free), reserve * MB, &spec, at(0)).0.because.sentence;
        let full = "of 10.0 GB are free, and the disk counts as full until";
        assert_eq!(see(500, 64), format!("500.0 MB {full} 768.0 MB are"));
        assert_eq!(see(600, 64), format!("600.0 MB {full} 768.0 MB are"));
        assert_eq!(see(800, 0), format!("800.0 MB {full} 832.0 MB are"), "with the reserve");
        assert_eq!(see(900, 0), "900.0 MB of 10.0 GB have been free for only a moment");
    }

    #[test]
    fn the_reserve_is_deleted_without_space_and_created_with_plenty() {
        let (mut guard, spec) = (DiskGuard::default(), DiskSpec::default());
        let mut see = |free, reserve, second| {
            let (standing, reserve) = guard.see(disk(free), reserve * MB, &spec, at(second));
            (standing.level, reserve)
        };
        assert_eq!(see(5000, 0, 0), (DiskLevel::Fine, Reserve::Make(64 * MB)));
        assert_eq!(see(4936, 64, 1), (DiskLevel::Fine, Reserve::Keep));
        assert_eq!(see(300, 64, 2), (DiskLevel::Full, Reserve::Keep));
        assert_eq!(see(100, 64, 3), (DiskLevel::Full, Reserve::Release));
        // The space of the deleted reserve does not count as free.
        assert_eq!(see(800, 0, 4), (DiskLevel::Full, Reserve::Keep));
        assert_eq!(see(800, 0, 100), (DiskLevel::Full, Reserve::Keep));
        assert_eq!(see(3000, 0, 200).1, Reserve::Make(64 * MB));
    }

    #[test]
    fn a_node_with_space_becomes_the_writer_unless_a_slot_would_be_lost() {
        let judged = |mb| DiskGuard::default().see(disk(mb), 0, &DiskSpec::default(), at(0)).0;
        let node = |name| NodeId::new(name).unwrap();
        let others = [
            (node("n2"), Some(judged(1000))),
            (node("n3"), None),
            (node("n4"), Some(judged(9000))),
        ];
        let (full, low) = (judged(100), judged(1000));
        let slot = |kind| Slot { kind, ..Slot::default() };
        let physical = [slot(Kind::Physical)];
        let nobody = BTreeMap::new();
        let view = || HandOver {
            disk: &full,
            stopped: DISK_HAND_OVER_AFTER,
            others: &others,
            slots: &physical,
            ready: &nobody,
            busy: false,
        };
        assert_eq!(
            hand_over(&view()).unwrap().0,
            node("n4"),
            "the disks of the others are low, too"
        );
        assert_eq!(hand_over(&HandOver { stopped: Duration::ZERO, ..view() }), None);
        assert_eq!(hand_over(&HandOver { disk: &low, ..view() }), None);
        assert_eq!(hand_over(&HandOver { busy: true, ..view() }), None);
        let others = &others[..2];
        assert_eq!(hand_over(&HandOver { others, ..view() }), None, "no node has space");
        let logical = [slot(Kind::Logical)];
        assert_eq!(hand_over(&HandOver { slots: &logical, ..view() }), None);
        let on = |name| BTreeMap::from([(String::new(), BTreeSet::from([node(name)]))]);
        let (late, ready, others) = (on("n2"), on("n4"), view().others);
        let carried = HandOver { slots: &logical, ready: &late, ..view() };
        assert_eq!(hand_over(&carried), None, "the slot is ready only on a node without space");
        let carried = HandOver { ready: &ready, others, ..carried };
        assert_eq!(hand_over(&carried).unwrap().0, node("n4"));
    }

    #[test]
    fn writes_never_stop_if_stop_bytes_is_zero() {
        let mut guard = DiskGuard::default();
        let spec = DiskSpec { stop_bytes: Some(0), reserve_bytes: Some(0), ..DiskSpec::default() };
        let (standing, reserve) = guard.see(disk(0), 0, &spec, at(0));
        assert_eq!((standing.level, reserve), (DiskLevel::Fine, Reserve::Keep));
    }

    #[test]
    fn the_time_until_the_disk_is_full_is_reported() {
        let (mut guard, spec) = (DiskGuard::default(), DiskSpec::default());
        for second in 0..=60 {
            let (standing, _) = guard.see(disk(2000 - 10 * second), 0, &spec, at(second));
            if second == 60 {
                assert_eq!(standing.full_ms, Some(140_000));
                assert!(standing.because.sentence.contains("full in 2 min"), "{standing:?}");
            }
        }
    }
}
