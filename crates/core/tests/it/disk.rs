//! A model of rule R18 whose transitions are the production functions.
//!
//! A node has an original disk and, from some step on, a copy. On each, a process can start, end,
//! tick, and meet each of two peers, in any order. The copy may replace the original in its place,
//! as a rolled-back snapshot does. A process confirms something to a peer whenever that peer accepts
//! it.
//!
//! The invariant: a peer accepts no disk that lacks a tick at which that peer has accepted another.

use std::collections::BTreeSet;

use quorate_core::disk::{Mark, Register, Verdict};
use quorate_core::limits::DISK_MOVE_SILENCE;
use quorate_core::{Moment, NodeId};
use stateright::{Checker, Model, Property};

const RULE: &str = "a peer accepts no disk that lacks what it has accepted before";
const MOVES: &str = "a peer accepts a machine that has moved";
/// Most runs and ticks in one history.
const WRITES: u32 = 5;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Disk {
    mark: Mark,
    place: u64,
    runs: bool,
    /// Every write of the mark that this disk has.
    writes: BTreeSet<u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct World {
    disks: Vec<Disk>,
    peers: [(Register, BTreeSet<u32>); 2],
    writes: u32,
    lost: bool,
    moved: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Copy { place: u64 },
    Start(usize),
    Tick(usize),
    Meet { disk: usize, peer: usize, after_silence: bool },
}

/// How a peer decides.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    Runs,
    /// A simpler rule, which a copy defeats by running for long enough.
    TicksOnly,
}

impl Model for Check {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World { disks: vec![Disk::default()], ..World::default() }]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        if world.disks.len() == 1 {
            steps.extend([0, 1].map(|place| Step::Copy { place }));
        }
        for (disk, Disk { runs, .. }) in world.disks.iter().enumerate() {
            if world.writes < WRITES {
                steps.push(Step::Start(disk));
                steps.extend(runs.then_some(Step::Tick(disk)));
            }
            for peer in (0..world.peers.len()).filter(|_| *runs) {
                steps.extend([false, true].map(|after_silence| Step::Meet {
                    disk,
                    peer,
                    after_silence,
                }));
            }
        }
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut world = world.clone();
        match step {
            Step::Copy { place } => {
                world.disks.push(Disk { place, runs: false, ..world.disks[0].clone() });
            }
            Step::Start(at) | Step::Tick(at) => {
                world.writes += 1;
                let disk = &mut world.disks[at];
                match step {
                    Step::Tick(_) => disk.mark.run.tick += 1,
                    _ => disk.mark = disk.mark.next_run(world.writes, disk.place),
                }
                disk.runs = true;
                disk.writes.insert(world.writes);
            }
            Step::Meet { disk, peer, after_silence } => {
                let (shown, (register, accepted)) = (&world.disks[disk], &mut world.peers[peer]);
                let node = NodeId::default();
                let now = if after_silence { Moment(0) + DISK_MOVE_SILENCE } else { Moment(0) };
                let seen = register.seen(node).map_or(0, |mark| mark.run.tick);
                let verdict = register.meet(node, Some(&shown.mark), now);
                let passes = matches!(verdict, Verdict::Known | Verdict::Successor)
                    || *self == Check::TicksOnly && shown.mark.run.tick > seen;
                if passes {
                    world.lost |= !accepted.is_subset(&shown.writes);
                    world.moved |= !accepted.is_empty() && shown.place == 1;
                    accepted.extend(&shown.writes);
                }
                // The peer restarts, so that its times do not multiply the states.
                *register =
                    Register::new(register.seen(node).map(|m| (node, m.clone())), Moment(0));
            }
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(RULE, |_, world: &World| !world.lost),
            Property::sometimes(MOVES, |_, world: &World| world.moved),
        ]
    }
}

#[test]
fn a_peer_accepts_only_disks_that_continue_each_other() {
    Check::Runs.checker().spawn_bfs().join().assert_properties();
}

#[test]
fn ticks_without_runs_would_accept_a_copy() {
    assert!(Check::TicksOnly.checker().spawn_bfs().join().discovery(RULE).is_some());
}
