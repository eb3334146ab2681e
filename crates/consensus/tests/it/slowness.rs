//! The real library, store and transport on slow lines and disks, in virtual time.

use std::time::Duration;

use quorate_consensus::Timeout;
use quorate_core::NodeId;
use tokio::time::{Instant, sleep};

use crate::harness::{Cluster, id, put};

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Each node's round trip and flush, in milliseconds.
type Slowness = [(u64, u64); 3];

async fn start(cluster: &mut Cluster, slowness: Slowness, number: usize) {
    cluster.flush_delay = ms(slowness[number - 1].1);
    cluster.start(number).await.unwrap();
    cluster.node(number).set_slowness(step(slowness), Duration::ZERO);
}

fn step(slowness: Slowness) -> Duration {
    let (round_trips, flushes) = (slowness.map(|it| it.0), slowness.map(|it| it.1));
    ms(round_trips.into_iter().max().unwrap() + flushes.into_iter().max().unwrap())
}

/// Waits for a leader other than `lost`, and commits and reads through its follower.
async fn recovers(cluster: &Cluster, slowness: Slowness, lost: NodeId, number: u64) -> NodeId {
    let (began, limit) = (Instant::now(), ms(2000) + 16 * step(slowness));
    let others = || cluster.nodes.iter().filter(|(node, _)| **node != lost);
    let leader = loop {
        let known: Vec<_> = others().map(|(_, log)| *log.leader().borrow()).collect();
        if let Some(leader) = known[0].filter(|it| *it != lost && known[0] == known[1]) {
            break leader;
        }
        assert!(began.elapsed() < limit, "no leader with {slowness:?}");
        sleep(ms(20)).await;
    };
    let (_, follower) = others().find(|(node, _)| **node != leader).unwrap();
    follower.propose(put(number)).await.unwrap_or_else(|err| panic!("{slowness:?}: {err}"));
    let state = follower.read().await.unwrap_or_else(|err| panic!("{slowness:?}: {err}"));
    assert_eq!(state.puts.get(&number), Some(&1));
    leader
}

/// All nodes stop, and two return without the leader. The third follows, the cluster works without
/// an election, and then its leader falls silent.
async fn survives(slowness: Slowness) {
    let mut cluster = Cluster::of(3).await;
    cluster.node(1).propose(put(0)).await.unwrap();
    cluster.agree(0..1).await;
    for number in 1..=3 {
        cluster.stop(id(number)).await;
        cluster.net.set_round_trip(id(number), ms(slowness[number - 1].0));
    }
    start(&mut cluster, slowness, 2).await;
    start(&mut cluster, slowness, 3).await;
    let leader = recovers(&cluster, slowness, id(1), 1).await;
    let term = cluster.nodes[&leader].status().raft_term;
    start(&mut cluster, slowness, 1).await;
    for number in 2..6 {
        cluster.nodes[&leader].propose(put(number)).await.unwrap();
        assert!(cluster.nodes[&leader].is_leader(), "{slowness:?}");
    }
    cluster.agree(0..6).await;
    for log in cluster.nodes.values() {
        assert_eq!(log.status().raft_term, term, "an election with {slowness:?}");
        assert!(log.timeouts().contains(&(Timeout::Request, 0)), "{slowness:?}");
    }
    cluster.hang(leader);
    recovers(&cluster, slowness, leader, 6).await;
    for number in 1..=3 {
        cluster.stop(id(number)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn consensus_works_at_every_round_trip() {
    for round_trip in (0..=300).step_by(5) {
        survives([(round_trip.max(1), 0); 3]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn consensus_works_with_slow_flushes() {
    for flush in [100, 200, 300, 450, 700, 1000, 2000] {
        for round_trip in [1, 60, 300] {
            survives([(round_trip, flush); 3]).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn consensus_works_with_unequal_nodes() {
    for mut slowness in [
        [(1, 0), (1, 0), (300, 0)],
        [(1, 0), (1, 0), (1, 1000)],
        [(1, 0), (1, 1000), (300, 0)],
        [(90, 1000), (170, 300), (240, 0)],
        [(1, 0), (900, 0), (900, 0)],
    ] {
        for _ in 0..3 {
            survives(slowness).await;
            slowness.rotate_left(1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_stuck_disk_is_replaced() {
    let mut cluster = Cluster::of(3).await;
    cluster.stop(id(1)).await;
    cluster.flush_delay = Duration::from_secs(3600);
    cluster.start(1).await.unwrap();
    assert_eq!(cluster.leader().await, id(1));
    assert!(cluster.node(1).propose(put(1)).await.is_err());
    recovers(&cluster, [(1, 0); 3], id(1), 2).await;
    assert!(!cluster.node(1).is_leader());
    assert!(cluster.node(1).timeouts().contains(&(Timeout::Majority, 1)));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_confirms_no_read_and_counts_its_timeouts() {
    let cluster = Cluster::new();
    cluster.net.set_round_trip(id(1), ms(300));
    let cluster = cluster.grown_to(3).await;
    cluster.node(1).read().await.unwrap();
    cluster.hang(id(1));
    assert!(cluster.node(1).read().await.is_err());
    assert!(!cluster.node(1).timeouts().contains(&(Timeout::Request, 0)));
}
