//! The actions that a scenario can perform on a cluster.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::because::list;

/// The node that an action applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Who {
    /// This node.
    Node(NodeId),
    /// The present writer.
    Writer,
    /// The present Raft leader.
    Leader,
}

/// An action on a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScenarioAction {
    /// Quorate and PostgreSQL die on a node; the host stays up.
    Kill(Who),
    /// PostgreSQL dies on a node; Quorate stays up.
    KillPostgres(Who),
    /// A host loses power: all processes die without notice, and unflushed data is lost.
    Lose(Who),
    /// Every host loses power at once.
    LoseAll,
    /// Quorate starts again on a node.
    Start(Who),
    /// Quorate starts on every node where it is down.
    StartAll,
    /// Quorate freezes on a node; PostgreSQL continues.
    Stop(Who),
    /// Quorate resumes.
    Continue(Who),
    /// A whole host freezes, but its clock runs on, like a suspended virtual machine.
    Suspend(Who, Duration),
    /// PostgreSQL freezes on a node.
    StopPostgres(Who),
    /// PostgreSQL resumes.
    ContinuePostgres(Who),
    /// The sides cannot communicate. Nodes that are not named are alone.
    Partition(Vec<BTreeSet<NodeId>>),
    /// Nothing from the first node reaches the second.
    Cut(NodeId, NodeId),
    /// A node's traffic is delayed by this much, in both directions.
    Slow(Who, Duration),
    /// Of a thousand messages between all nodes, so many are lost, duplicated or reordered.
    Lossy(u16),
    /// A node's Raft messages are lost in both directions; other messages arrive.
    Mute(Who),
    /// The network works again.
    Heal,
    /// Writes to a node's disk hang until the disk is freed.
    StallDisk(Who),
    /// A node's disk is full.
    FillDisk(Who),
    /// A node's disk works again and has free space.
    FreeDisk(Who),
    /// A node's promise file is lost at its next start.
    ForgetPromise(Who),
    /// A node's clock runs fast by so many thousandths, or slow if negative.
    Drift(Who, i16),
    /// A standby stops replaying WAL.
    PauseReplay(Who),
    /// The standby resumes replay.
    ResumeReplay(Who),
    /// A new slot on a node keeps WAL from now on, and nobody reads it.
    OpenSlot(Who),
    /// The slot is dropped.
    DropSlot(Who),
    /// An operator requests a switchover, to the node or to the best one.
    Switchover(Option<NodeId>),
    /// An operator changes a field of the cluster document.
    Set(String, String),
    /// An operator pauses automation: no failover happens.
    Pause,
    /// An operator resumes automation.
    Resume,
}

impl ScenarioAction {
    /// All kinds, each by its first words.
    pub const KINDS: [&str; 30] = [
        "kill",
        "kill postgres",
        "lose",
        "lose all",
        "start",
        "start all",
        "stop",
        "continue",
        "suspend",
        "stop postgres",
        "continue postgres",
        "partition",
        "cut",
        "slow",
        "lossy",
        "mute",
        "heal",
        "stall disk",
        "fill disk",
        "free disk",
        "forget promise",
        "drift",
        "pause replay",
        "resume replay",
        "open slot",
        "drop slot",
        "switchover",
        "set",
        "pause",
        "resume",
    ];

    /// The node that the action applies to, if it is one.
    pub fn whom(&self) -> Option<Who> {
        match self {
            Self::Kill(who)
            | Self::KillPostgres(who)
            | Self::Lose(who)
            | Self::Start(who)
            | Self::Stop(who)
            | Self::Continue(who)
            | Self::Suspend(who, _)
            | Self::StopPostgres(who)
            | Self::ContinuePostgres(who)
            | Self::Slow(who, _)
            | Self::Mute(who)
            | Self::StallDisk(who)
            | Self::FillDisk(who)
            | Self::FreeDisk(who)
            | Self::ForgetPromise(who)
            | Self::Drift(who, _)
            | Self::PauseReplay(who)
            | Self::ResumeReplay(who)
            | Self::OpenSlot(who)
            | Self::DropSlot(who) => Some(*who),
            Self::LoseAll
            | Self::StartAll
            | Self::Partition(_)
            | Self::Cut(..)
            | Self::Lossy(_)
            | Self::Heal
            | Self::Switchover(_)
            | Self::Set(..)
            | Self::Pause
            | Self::Resume => None,
        }
    }

    /// The first words, which name the kind.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Kill(_) => "kill",
            Self::KillPostgres(_) => "kill postgres",
            Self::Lose(_) => "lose",
            Self::LoseAll => "lose all",
            Self::Start(_) => "start",
            Self::StartAll => "start all",
            Self::Stop(_) => "stop",
            Self::Continue(_) => "continue",
            Self::Suspend(..) => "suspend",
            Self::StopPostgres(_) => "stop postgres",
            Self::ContinuePostgres(_) => "continue postgres",
            Self::Partition(_) => "partition",
            Self::Cut(..) => "cut",
            Self::Slow(..) => "slow",
            Self::Lossy(_) => "lossy",
            Self::Mute(_) => "mute",
            Self::Heal => "heal",
            Self::StallDisk(_) => "stall disk",
            Self::FillDisk(_) => "fill disk",
            Self::FreeDisk(_) => "free disk",
            Self::ForgetPromise(_) => "forget promise",
            Self::Drift(..) => "drift",
            Self::PauseReplay(_) => "pause replay",
            Self::ResumeReplay(_) => "resume replay",
            Self::OpenSlot(_) => "open slot",
            Self::DropSlot(_) => "drop slot",
            Self::Switchover(_) => "switchover",
            Self::Set(..) => "set",
            Self::Pause => "pause",
            Self::Resume => "resume",
        }
    }
}

impl fmt::Display for Who {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => node.fmt(f),
            Self::Writer => f.write_str("writer"),
            Self::Leader => f.write_str("leader"),
        }
    }
}

impl fmt::Display for ScenarioAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind();
        match self {
            Self::Kill(who)
            | Self::KillPostgres(who)
            | Self::Lose(who)
            | Self::Start(who)
            | Self::Stop(who)
            | Self::Continue(who)
            | Self::StopPostgres(who)
            | Self::ContinuePostgres(who)
            | Self::StallDisk(who)
            | Self::FillDisk(who)
            | Self::FreeDisk(who)
            | Self::ForgetPromise(who)
            | Self::Mute(who)
            | Self::OpenSlot(who)
            | Self::DropSlot(who)
            | Self::PauseReplay(who)
            | Self::ResumeReplay(who) => write!(f, "{kind} {who}"),
            Self::LoseAll | Self::StartAll | Self::Heal | Self::Pause | Self::Resume => {
                f.write_str(kind)
            }
            Self::Suspend(who, time) => write!(f, "{kind} {who} for {}", Span(*time)),
            Self::Partition(sides) => {
                let side = |s: &BTreeSet<NodeId>| {
                    s.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" ")
                };
                let sides: Vec<String> = sides.iter().map(side).collect();
                write!(f, "{kind} {}", sides.join(" | "))
            }
            Self::Cut(from, to) => write!(f, "{kind} {from} -> {to}"),
            Self::Slow(who, time) => write!(f, "{kind} {who} by {}", Span(*time)),
            Self::Lossy(permille) => write!(f, "{kind} {permille}"),
            Self::Drift(who, permille) => write!(f, "{kind} {who} by {permille}"),
            Self::Switchover(None) => f.write_str(kind),
            Self::Switchover(Some(to)) => write!(f, "{kind} to {to}"),
            Self::Set(field, value) => write!(f, "{kind} {field} {value}"),
        }
    }
}

/// Formats a duration as in a scenario.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Span(pub(crate) Duration);

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = self.0.as_millis();
        if ms.is_multiple_of(1000) { write!(f, "{} s", ms / 1000) } else { write!(f, "{ms} ms") }
    }
}

/// Joins names with `or`.
pub(crate) fn either(names: &[NodeId]) -> String {
    list(names).replace(", ", " or ").replace(" and ", " or ")
}
