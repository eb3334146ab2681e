//! The share of heartbeats' packets that each link has lost lately.

use std::collections::{BTreeMap, VecDeque};

use quorate_core::{Moment, NodeId};
use quorate_link::{Packets, PeerLink};

use crate::shared::limits::{LOSS_EPISODES_MIN, LOSS_PERCENT_MIN, LOSS_WINDOW};

/// The counts of each link within the window, oldest first.
#[derive(Debug, Default)]
pub(super) struct PacketLoss(BTreeMap<NodeId, VecDeque<(Moment, Packets)>>);

impl PacketLoss {
    /// The per cent of lost packets for each lossy link.
    pub(super) fn look(
        &mut self,
        links: &BTreeMap<NodeId, PeerLink>,
        now: Moment,
    ) -> BTreeMap<NodeId, u8> {
        self.0.retain(|peer, _| links.contains_key(peer));
        let lossy = links.iter().filter_map(|(peer, link)| {
            let counts = self.0.entry(*peer).or_default();
            counts.retain(|(at, _)| now.since(*at) < LOSS_WINDOW);
            counts.push_back((now, link.packets));
            Some((*peer, percent(counts)?))
        });
        lossy.collect()
    }
}

/// A single outage repeats many packets, too. A lossy link does so again and again.
fn percent(counts: &VecDeque<(Moment, Packets)>) -> Option<u8> {
    let steps = counts.iter().zip(counts.iter().skip(1));
    let episodes = steps.filter(|((_, before), (_, after))| after.lost_since(before) > 0).count();
    let ((_, first), (_, last)) = (counts.front()?, counts.back()?);
    let lost = last.lost_since(first);
    let percent = (100 * lost).checked_div(last.sent.saturating_sub(first.sent))?;
    // Rounded, so that a finding's sentence changes rarely.
    let rounded = (percent / LOSS_PERCENT_MIN * LOSS_PERCENT_MIN).min(100) as u8;
    (episodes >= LOSS_EPISODES_MIN && rounded > 0).then_some(rounded)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The verdict after heartbeats of two packets each, of which `resent` gives the repetitions.
    fn loss_after(beats: u64, resent: impl Fn(u64) -> u64) -> Option<u8> {
        loss_with_duplicates(beats, resent, |_| 0)
    }

    fn loss_with_duplicates(
        beats: u64,
        resent: impl Fn(u64) -> u64,
        duplicates: impl Fn(u64) -> u64,
    ) -> Option<u8> {
        let (peer, mut loss) = (NodeId::new("n2").unwrap(), PacketLoss::default());
        let mut link = PeerLink::default();
        let mut verdict = None;
        for beat in 0..beats {
            link.packets.sent += 2 + resent(beat);
            link.packets.resent += resent(beat);
            link.packets.duplicates += duplicates(beat);
            let now = Moment::default() + Duration::from_millis(250 * beat);
            verdict = loss.look(&[(peer, link.clone())].into(), now).remove(&peer);
        }
        verdict
    }

    #[test]
    fn steady_loss_is_reported_until_it_ends() {
        assert_eq!(loss_after(40, |beat| beat % 2), Some(20));
        assert_eq!(loss_after(200, |beat| if beat < 40 { beat % 2 } else { 0 }), None);
    }

    #[test]
    fn packets_that_arrive_twice_are_not_lost() {
        let odd = |beat| beat % 2;
        assert_eq!(loss_with_duplicates(40, odd, odd), None);
        let one_beat_later = |beat: u64| odd(beat.saturating_sub(1));
        assert_eq!(loss_with_duplicates(40, odd, one_beat_later), None);
        assert_eq!(loss_with_duplicates(40, |_| 1, odd), Some(15));
    }

    #[test]
    fn one_outage_and_rare_losses_are_not() {
        assert_eq!(loss_after(40, |beat| if beat == 20 { 30 } else { 0 }), None);
        assert_eq!(loss_after(200, |beat| u64::from(beat % 12 == 0)), None);
    }
}
