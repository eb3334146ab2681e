//! When a node campaigns. The Raft library's own timer is off, because it would begin the next
//! campaign while the votes for the last one are still being flushed.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits;
use crate::log::Node;
use crate::machine::Machine;
use crate::options::Timing;
use crate::poll::Poll;
use crate::raft::Name;
use crate::timeouts::Timeout;
use crate::warden::Metrics;

/// This node's attempts to lead.
#[derive(Default)]
pub(crate) struct Campaigns {
    poll: Option<Poll>,
    last: Option<Instant>,
}

/// The facts that decide how long a node waits for a leader.
#[derive(Debug, Clone, Copy, Default)]
struct Outlook {
    /// Whether the leader's process is known to have ended.
    is_gone: bool,
    /// Voters that campaign before this one.
    rank: u32,
    /// Raft terms since the last one that committed an entry.
    fruitless_terms: u64,
    /// How late a message may be, because this host lacks processor time.
    lateness: Duration,
}

impl Campaigns {
    /// Polls or campaigns, if it is time. Returns how soon to look again.
    pub(crate) async fn step<M: Machine>(&mut self, node: &Node<M>, seen: &Metrics) -> Duration {
        let since_last = self.last.map_or(Duration::MAX, |at| at.elapsed());
        let silence = node.unled_for().min(since_last);
        let polls_after = node.timing.lease() + limits::LEASE_MARGIN;
        if silence < polls_after {
            self.rest();
            return polls_after - silence;
        }
        let poll = self.poll.get_or_insert_with(|| Poll::begin(node));
        let wait = wait(&node.timing, outlook(node, seen));
        if silence < wait {
            return wait - silence;
        }
        if poll.is_won() {
            self.rest();
            self.last = Some(Instant::now());
            node.contacts.set_gone(false);
            node.peers.timeouts.note(Timeout::Election, None, silence);
            // It fails only if consensus has stopped, which the warden reports.
            let _ = node.raft.trigger().elect().await;
        }
        limits::WARDEN_CYCLE
    }

    /// Ends the poll.
    pub(crate) fn rest(&mut self) {
        self.poll = None;
    }

    /// Returns when the poll has news.
    pub(crate) async fn changed(&mut self) {
        match &mut self.poll {
            Some(poll) => poll.changed().await,
            None => std::future::pending().await,
        }
    }
}

fn outlook<M: Machine>(node: &Node<M>, seen: &Metrics) -> Outlook {
    let is_before = |voter: &Name| Some(*voter) != seen.current_leader && voter.0 < node.me;
    let fruitful = seen.last_applied.map_or(seen.current_term, |entry| entry.leader_id.term);
    Outlook {
        is_gone: node.contacts.is_gone(),
        rank: seen.membership_config.voter_ids().filter(is_before).count() as u32,
        fruitless_terms: seen.current_term.saturating_sub(fruitful),
        lateness: node.peers.lateness(),
    }
}

/// The silence after which a node campaigns. It doubles with each further term that achieved
/// nothing, so that some term lasts long enough on any host.
fn wait(timing: &Timing, outlook: Outlook) -> Duration {
    let turn = timing.heartbeat / 2 * outlook.rank;
    if outlook.is_gone {
        return timing.lease() + limits::LEASE_MARGIN + turn;
    }
    let doublings = outlook.fruitless_terms.saturating_sub(1).min(limits::CAMPAIGN_DOUBLINGS_MAX);
    (timing.campaign_after() + turn) * (1 << doublings) + outlook.lateness
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_grows_with_fruitless_terms_and_on_a_starved_host() {
        let ms = |outlook| wait(&Timing::default(), outlook).as_millis();
        let after = |fruitless_terms| ms(Outlook { fruitless_terms, ..Outlook::default() });
        assert_eq!([0, 1, 2, 3, 4, 500].map(after), [675, 675, 1350, 2700, 5400, 5400]);
        let starved = Outlook { lateness: Duration::from_secs(2), ..Outlook::default() };
        assert_eq!(ms(starved), 2675);
        assert_eq!(ms(Outlook { is_gone: true, rank: 1, ..starved }), 535);
    }
}
