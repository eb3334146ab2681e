use std::collections::BTreeMap;

use super::*;
use crate::coordinator::Peer;
use crate::state::State;
use crate::status::{Hearing, WriterStatus};

const STEP: Duration = Duration::from_millis(100);

fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

/// n2 writes in term 4. The tests show what the gateway of n1 decides.
struct World {
    state: State,
    peers: BTreeMap<NodeId, Peer>,
    now: Moment,
    own: OwnFacts,
    watch: CutOffWatch,
    /// The nodes whose heartbeats do not reach n1.
    silent: Vec<&'static str>,
}

impl World {
    fn starting(names: &[&str]) -> Self {
        let mut state = State::default();
        state.authority.term = Term(4);
        state.authority.phase = Phase::Serving;
        state.authority.writer = Some(node("n2"));
        let peers = names.iter().map(|name| {
            let mut status = NodeStatus::new(node(name));
            let hearing = Hearing { silent_ms: Some(100), gone: false };
            status.hears = names.iter().map(|other| (node(other), hearing)).collect();
            status.symptoms.coordinator = Some(node("n3"));
            (node(name), Peer { status: Some(status), ..Peer::default() })
        });
        let now = Moment(1 << 40);
        let watch = CutOffWatch::new(now);
        let own = OwnFacts::default();
        Self { state, peers: peers.collect(), now, own, watch, silent: Vec::new() }
    }

    fn of(names: &[&str]) -> Self {
        let mut world = Self::starting(names);
        assert_eq!(world.wait(), None);
        world
    }

    fn three() -> Self {
        Self::of(&["n1", "n2", "n3"])
    }

    fn status(&mut self, name: &str) -> &mut NodeStatus {
        self.peers.get_mut(&node(name)).unwrap().status.as_mut().unwrap()
    }

    fn deafen(&mut self, name: &str, to: &str) {
        self.status(name).hears.get_mut(&node(to)).unwrap().silent_ms = Some(60_000);
    }

    fn look_after(&mut self, pause: Duration) -> Option<Obstacle> {
        self.now = self.now + pause;
        for (name, peer) in &mut self.peers {
            if !self.silent.contains(&name.as_str()) {
                peer.heard = Some(self.now);
            }
        }
        let voters = self.peers.keys().copied().collect();
        let (state, peers) = (&self.state, &self.peers);
        let view = ClusterView { me: node("n1"), now: self.now, state, voters: &voters, peers };
        self.watch.look(&view, &self.own)
    }

    /// The milliseconds until the gateway sends its clients on, and why. `None`: not in 20 s.
    fn wait(&mut self) -> Option<(u32, String)> {
        (1..=200).find_map(|step| Some((100 * step, self.look_after(STEP)?.sentence(node("n1")))))
    }
}

fn after(ms: u32, sentence: &str) -> Option<(u32, String)> {
    Some((ms, sentence.to_owned()))
}

#[test]
fn the_minority_of_a_partition_sends_clients_on_within_three_seconds() {
    let mut world = World::three();
    world.silent = vec!["n2", "n3"];
    assert_eq!(world.wait(), after(2300, "n1 has no connection to n2 and n3"));
    world.silent.clear();
    assert_eq!(world.look_after(STEP), None);
}

#[test]
fn a_node_that_the_others_do_not_hear_is_cut_off_too() {
    let mut world = World::three();
    world.deafen("n2", "n1");
    world.deafen("n3", "n1");
    assert_eq!(world.wait(), after(900, "n1 has no connection to n2 and n3"));
}

#[test]
fn clients_wait_longer_if_no_other_node_can_have_a_writer() {
    let mut two = World::of(&["n1", "n2"]);
    two.silent = vec!["n2"];
    assert_eq!(two.wait(), after(5000, "n1 has no connection to n2"));
    let mut three = World::three();
    three.silent = vec!["n2", "n3"];
    three.peers.get_mut(&node("n3")).unwrap().gone = true;
    assert_eq!(three.wait(), after(5000, "n1 has no connection to n2 and n3"));
    assert_eq!(World::of(&["n1"]).wait(), None, "a single voter needs no others");
}

#[test]
fn an_overloaded_node_is_more_patient() {
    let mut world = World::three();
    world.status("n1").symptoms.processor_wait_ms = Some(300);
    world.silent = vec!["n2", "n3"];
    assert_eq!(world.wait().map(|(ms, _)| ms), Some(5000));
}

#[test]
fn a_pause_of_this_process_cuts_off_nobody() {
    let mut world = World::three();
    world.silent = vec!["n2", "n3"];
    assert_eq!(world.look_after(Duration::from_secs(30)), None);
    assert_eq!(world.look_after(Duration::from_secs(30)), None);
    world.silent.clear();
    assert_eq!(world.wait(), None);
}

#[test]
fn a_node_that_has_just_started_waits_for_the_others() {
    let mut world = World::starting(&["n1", "n2", "n3"]);
    world.silent = vec!["n2", "n3"];
    assert_eq!(world.wait(), after(5800, "n1 has no connection to n2 and n3"));
}

#[test]
fn one_broken_link_to_the_writer_sends_clients_on() {
    let mut world = World::three();
    world.silent = vec!["n2"];
    let sentence = "n1 has no connection to the writer n2, although n3 has";
    assert_eq!(world.wait(), after(2300, sentence));
}

#[test]
fn clients_are_held_through_a_failover_and_the_loss_of_a_standby() {
    let mut world = World::three();
    world.silent = vec!["n3"];
    assert_eq!(world.wait(), None);
    world.silent = vec!["n2"];
    world.deafen("n3", "n2");
    assert_eq!(world.wait(), None);
}

#[test]
fn a_node_that_cannot_record_the_new_term_sends_clients_on() {
    let mut world = World::three();
    let writer = WriterStatus { term: Term(5), serving: true, leased: true, ..Default::default() };
    world.status("n3").writer = Some(writer);
    let sentence = "n3 writes in term 5, but n1 cannot record that term";
    assert_eq!(world.wait(), after(2100, sentence));
    world.state.authority.term = Term(5);
    world.state.authority.phase = Phase::Granted;
    assert!(world.look_after(STEP).is_some());
    world.state.authority.phase = Phase::Serving;
    assert_eq!(world.look_after(STEP), None);
}

#[test]
fn a_slow_disk_gets_time_to_record_the_new_term_but_a_hung_one_does_not() {
    for (disk_ms, sent_on_ms) in [(1000, 6100), (3001, 2100)] {
        let mut world = World::three();
        let writer =
            WriterStatus { term: Term(5), serving: true, leased: true, ..Default::default() };
        world.status("n3").writer = Some(writer);
        world.status("n1").disk_ms = Some(disk_ms);
        assert_eq!(world.wait().map(|(ms, _)| ms), Some(sent_on_ms));
    }
}

#[test]
fn a_node_without_consensus_serves_only_as_the_writer() {
    let mut world = World::three();
    world.own.consensus_stopped = true;
    assert_eq!(world.wait(), after(900, "consensus has stopped on n1"));
    world.status("n1").writer = Some(WriterStatus::default());
    assert_eq!(world.wait(), None);
}

#[test]
fn failed_connections_to_the_writer_send_clients_on_unless_it_is_overloaded() {
    let mut world = World::three();
    world.own.failed_dials = Some((node("n3"), "refused".to_owned()));
    assert_eq!(world.wait(), None);
    world.own.failed_dials = Some((node("n2"), "refused".to_owned()));
    assert_eq!(world.wait(), after(900, "n1 cannot open connections to the writer n2: refused"));
    world.status("n2").symptoms.processor_wait_ms = Some(300);
    assert_eq!(world.wait(), None);
}
