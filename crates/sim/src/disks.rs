//! Rule R18: a host hears a peer only if the peer's disk continues the one that it knows.
//!
//! Simplified: every message shows the sender's present mark, a node ticks with each heartbeat, and
//! the register is on disk at once.

use quorate_core::disk::Verdict;

use crate::world::World;

impl World {
    /// Gives a new process its mark.
    pub(crate) fn begin_run(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        host.disk.mark = host.disk.mark.next_run(host.lives as u32, node as u64);
    }

    /// Counts a tick, if the disk writes.
    pub(crate) fn tick_disk(&mut self, node: usize) {
        let disk = &mut self.hosts[node].disk;
        disk.mark.run.tick += u32::from(disk.stalled.is_none());
    }

    /// Whether `to` accepts a message of `from`. A process whose disk is behind ends.
    pub(crate) fn accepts(&mut self, from: usize, to: usize) -> bool {
        let now = self.moment(to);
        let Ok([sender, receiver]) = self.hosts.get_disjoint_mut([from, to]) else { return true };
        match receiver.disk.register.meet(sender.name, Some(&sender.disk.mark), now) {
            Verdict::Known | Verdict::Successor => true,
            Verdict::Wait => false,
            Verdict::Behind => {
                self.trace.say(self.now, from, "a peer refuses the disk");
                self.end_process(from);
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::disk::Register;
    use quorate_core::document::Document;
    use quorate_scenario::Shape;

    use crate::flaw::Flaw;
    use crate::host::Disk;
    use crate::trace::Trace;
    use crate::world::{SECOND, World};

    /// Only n3 confirms n1's commits. Both lose power, and n3 starts from a snapshot. n1 returns
    /// later. Without the rule, n2 remembers nothing of n3's disk.
    fn rolled_back(seed: u64, with_rule: bool) -> World {
        let shape = Shape { data: 3, witness: false };
        let mut world = World::new(shape, Document::default(), seed, Flaw::None, Trace::default());
        world.begin_clients(10);
        world.run_until(5 * SECOND);
        world.network.cut.extend([(0, 1), (1, 0)]);
        world.run_until(5 * SECOND + SECOND / 10);
        let disk = &world.hosts[2].disk;
        let snapshot = Disk {
            promise: disk.promise,
            raft: disk.raft.clone(),
            data: disk.data.clone(),
            mark: disk.mark.clone(),
            register: disk.register.clone(),
            ..Disk::default()
        };
        world.run_until(10 * SECOND);
        world.end_host(0);
        world.end_host(2);
        world.hosts[2].disk = snapshot;
        world.run_until(11 * SECOND);
        if !with_rule {
            world.hosts[1].disk.register = Register::default();
        }
        world.start(2);
        world.run_until(30 * SECOND);
        world.network.cut.clear();
        world.start(0);
        world.run_until(50 * SECOND);
        world
    }

    #[test]
    fn a_node_that_starts_from_a_snapshot_loses_commits_only_without_the_rule() {
        for seed in 1..=5 {
            let sound = rolled_back(seed, true);
            assert_eq!(sound.checks.failure, None, "seed {seed}");
            assert!(sound.hosts[2].agent.is_none(), "seed {seed}");
            assert!(sound.checks.write_begun > 30 * SECOND, "seed {seed}");
            assert!(rolled_back(seed, false).checks.failure.is_some(), "seed {seed}");
        }
    }
}
