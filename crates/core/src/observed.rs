//! Corrected statuses for people.
//!
//! A node's last status can be out of date: since then the node, its writer or the majority of
//! voters may have been lost. This module corrects statuses that are shown. No decision uses the
//! result.

use std::time::Duration;

use crate::authority::Phase;
use crate::coordinator::ClusterView;
use crate::human_readable::seconds;
use crate::lag::{self, Cause};
use crate::limits::{NODE_SILENT, WORD_FRESH};
use crate::status::{Doing, Lag, NodeStatus, WriterStatus};
use crate::{Because, Lsn, NodeId};

/// Whether a node's last heartbeat is recent enough to show its status as the present one.
pub fn is_heard(view: &ClusterView<'_>, node: NodeId) -> bool {
    let peer = view.peers.get(&node).filter(|peer| !peer.gone);
    node == view.me || silence(view, node).is_some_and(|s| s < WORD_FRESH) && peer.is_some()
}

/// A node's last status, unless the node is gone or has been silent for [`NODE_SILENT`].
pub(crate) fn recent<'a>(view: &'a ClusterView<'_>, node: NodeId) -> Option<&'a NodeStatus> {
    let peer = view.peers.get(&node)?;
    let is_recent = !peer.gone && peer.heard.is_some_and(|at| view.now.since(at) < NODE_SILENT);
    peer.status.as_ref().filter(|_| is_recent || node == view.me)
}

fn silence(view: &ClusterView<'_>, node: NodeId) -> Option<Duration> {
    view.peers.get(&node)?.heard.map(|heard| view.now.since(heard))
}

/// The report of the present term's writer, while its heartbeats arrive and are current.
pub fn writer_word<'a>(view: &'a ClusterView<'_>) -> Option<&'a WriterStatus> {
    let authority = &view.state.authority;
    let writer = authority.writer.filter(|writer| is_heard(view, *writer))?;
    let status = view.status(writer).filter(|status| status.stalled_for().is_none())?;
    status.writer.as_ref().filter(|word| word.term == authority.term)
}

/// The present writer, or the node that is being promoted. `None`: there is none, or this node
/// cannot know.
///
/// `led` is whether this node knows a leader of consensus. Without a leader, this node's state may
/// be out of date. Then only a writer with a lease counts.
pub fn writer(view: &ClusterView<'_>, led: bool) -> Option<NodeId> {
    let authority = &view.state.authority;
    let known = match authority.phase {
        Phase::Electing => false,
        Phase::Granted => true,
        Phase::Serving => led || writer_word(view).is_some_and(|word| word.leased),
    };
    authority.writer.filter(|_| known)
}

/// A node's last status. If the node's heartbeats arrive, the status is corrected with what others
/// know.
pub fn word(view: &ClusterView<'_>, node: NodeId) -> Option<NodeStatus> {
    let mut status = view.status(node)?.clone();
    if !is_heard(view, node) {
        return Some(status);
    }
    if let Some(word) = status.writer.as_mut().filter(|word| word.serving && !word.leased) {
        word.serving = false;
        status.doing = Doing::Fenced;
        let sentence = "answers no clients: no majority of the voters renews the writer's lease";
        status.because = Because::new("R12", sentence);
    }
    if let Some(sentence) = unfed(view, &status) {
        status.doing = Doing::Detached;
        status.because.sentence = sentence;
    }
    Some(status)
}

/// For a standby that reports to follow, but gets no WAL or sends the writer no positions: the
/// reason.
fn unfed(view: &ClusterView<'_>, status: &NodeStatus) -> Option<String> {
    let authority = &view.state.authority;
    if status.because.rule != "following" || status.term != authority.term {
        return None;
    }
    let feeder = status.upstream.or(authority.writer)?;
    if !is_heard(view, feeder) {
        let gone = view.peers.get(&feeder).is_some_and(|peer| peer.gone);
        return Some(match (gone, silence(view, feeder)) {
            (true, _) => format!("receives no WAL: Quorate is not running on the host of {feeder}"),
            (false, None) => format!("receives no WAL: {feeder} has not sent a heartbeat yet"),
            (false, Some(s)) => {
                format!("receives no WAL: the last heartbeat of {feeder} was {} ago", seconds(s))
            }
        });
    }
    if status.doing == Doing::Detached {
        let is_paused = status.server.as_ref().is_some_and(|it| it.replay.is_paused());
        let cause =
            if is_paused { ": its replay is paused, so run pg_wal_replay_resume()" } else { "" };
        return Some(format!("receives no WAL from {feeder}{cause}"));
    }
    let word = writer_word(view).filter(|_| status.upstream.is_none())?;
    let silent = !word.standbys.contains_key(&status.node);
    silent.then(|| format!("PostgreSQL does not stream from {feeder}"))
}

/// Why a standby with this lag is late, by its own status and the writer's.
pub fn late_because(
    view: &ClusterView<'_>,
    node: NodeId,
    lag: &Lag,
    writer: Option<&WriterStatus>,
) -> Option<Cause> {
    let status = view.peers.get(&node).and_then(|peer| peer.status.as_ref());
    let cascaded = status.and_then(NodeStatus::cascaded).map(|(_, link)| link);
    let link = writer.and_then(|w| w.standbys.get(&node)).or(cascaded.as_ref());
    let replay = status.and_then(|status| Some(&status.server.as_ref()?.replay));
    let late = Duration::from_millis(lag.replay_ms);
    // From the same measurement as the lag, so that both fit.
    let end = link.map(|link| Lsn(link.applied.0 + lag.bytes)).unwrap_or_default();
    lag::cause(node, end, late, link, replay, writer.and_then(|w| w.writing))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::coordinator::Peer;
    use crate::state::State;
    use crate::status::StandbyLink;
    use crate::{Moment, Term};

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    /// n1 writes, n2 and n3 follow. The tests show what n2 sees.
    struct World {
        state: State,
        peers: BTreeMap<NodeId, Peer>,
        now: Moment,
    }

    impl World {
        fn new() -> Self {
            let mut state = State::default();
            (state.authority.term, state.authority.phase) = (Term(4), Phase::Serving);
            state.authority.writer = Some(node("n1"));
            let now = Moment::default() + Duration::from_secs(100);
            let peers = ["n1", "n2", "n3"].map(|name| {
                let because = Because::new("following", "follows n1");
                let (doing, term) = (Doing::Following, Term(4));
                let status = NodeStatus { doing, term, because, ..NodeStatus::new(node(name)) };
                (node(name), Peer { heard: Some(now), gone: false, status: Some(status) })
            });
            let mut world = Self { state, peers: peers.into(), now };
            let link = StandbyLink::default();
            let writes = world.said("n1");
            writes.doing = Doing::Writing;
            writes.because = Because::new("serving", "writes in term 4");
            writes.writer = Some(WriterStatus {
                term: Term(4),
                serving: true,
                leased: true,
                standbys: [(node("n2"), link), (node("n3"), link)].into(),
                ..WriterStatus::default()
            });
            world
        }

        fn said(&mut self, name: &str) -> &mut NodeStatus {
            self.peers.get_mut(&node(name)).unwrap().status.as_mut().unwrap()
        }

        fn view<T>(&self, me: &str, look: impl FnOnce(&ClusterView<'_>) -> T) -> T {
            let voters: BTreeSet<NodeId> = self.peers.keys().copied().collect();
            let (state, peers, now) = (&self.state, &self.peers, self.now);
            look(&ClusterView { me: node(me), now, state, voters: &voters, peers })
        }

        /// The status that n2 shows for a node.
        fn shown(&self, name: &str) -> (Doing, String) {
            let word = self.view("n2", |view| word(view, node(name))).unwrap();
            (word.doing, word.because.sentence)
        }
    }

    #[test]
    fn in_a_healthy_cluster_statuses_are_unchanged() {
        let world = World::new();
        assert_eq!(world.shown("n1"), (Doing::Writing, "writes in term 4".to_owned()));
        assert_eq!(world.shown("n3"), (Doing::Following, "follows n1".to_owned()));
        assert_eq!(world.view("n2", |view| writer(view, true)), Some(node("n1")));
        // The leader of consensus is being replaced. The writer stays.
        assert_eq!(world.view("n2", |view| writer(view, false)), Some(node("n1")));
    }

    #[test]
    fn a_writer_without_a_lease_is_not_shown_as_one() {
        let mut world = World::new();
        world.said("n1").writer.as_mut().unwrap().leased = false;
        world.peers.retain(|name, _| *name == node("n1"));
        let shown = world.view("n1", |view| word(view, node("n1"))).unwrap();
        assert_eq!(shown.doing, Doing::Fenced);
        assert!(shown.because.sentence.starts_with("answers no clients: "), "{shown:?}");
        assert!(!shown.writer.unwrap().serving);
        assert_eq!(world.view("n1", |view| writer(view, false)), None, "another one may write");
        // It has given up its term, but its own state still names it.
        world.said("n1").writer = None;
        assert_eq!(world.view("n1", |view| writer(view, false)), None);
    }

    #[test]
    fn nobody_follows_a_lost_writer() {
        let mut world = World::new();
        world.peers.get_mut(&node("n1")).unwrap().heard = Some(world.now - Duration::from_secs(20));
        let lost = "receives no WAL: the last heartbeat of n1 was 20 s ago";
        assert_eq!(world.shown("n3"), (Doing::Detached, lost.to_owned()));
        assert_eq!(world.shown("n1").0, Doing::Writing, "its last status, shown with its age");
        world.peers.get_mut(&node("n1")).unwrap().gone = true;
        assert_eq!(
            world.shown("n3").1,
            "receives no WAL: Quorate is not running on the host of n1"
        );
        assert_eq!(world.view("n2", |view| writer(view, false)), None);
    }

    #[test]
    fn a_standby_without_wal_is_shown_as_detached() {
        let mut world = World::new();
        world.said("n3").doing = Doing::Detached;
        assert_eq!(world.shown("n3"), (Doing::Detached, "receives no WAL from n1".to_owned()));
        let replay = &mut world.said("n3").server.get_or_insert_default().replay;
        replay.wait = Some("IPC:RecoveryPause".to_owned());
        assert!(world.shown("n3").1.contains("its replay is paused"));
        // n3 reports that it follows, but n1 has no connection to its PostgreSQL.
        world.said("n3").doing = Doing::Following;
        world.said("n1").writer.as_mut().unwrap().standbys.remove(&node("n3"));
        let stuck = "PostgreSQL does not stream from n1";
        assert_eq!(world.shown("n3"), (Doing::Detached, stuck.to_owned()));
        // A standby that follows another standby has no link to the writer.
        world.said("n3").upstream = Some(node("n2"));
        assert_eq!(world.shown("n3").0, Doing::Following);
    }
}
