//! The steps of the drill `region-cut`. The fault language has no words for regions.

use std::time::Instant;

use quorate_api::drills::{BeginFault, Fault, FaultRequest};
use quorate_api::regions::CompareRegions;
use quorate_core::drill::{Millis, Reconnected};
use quorate_core::region::RegionSummary;

use super::{LOOK, Run, Stop};
use crate::drill::plan::{CUT, CUT_NOTICED};

impl Run {
    /// Cuts the region off, ends the cut, and compares the tables with each peer.
    pub(super) async fn cut_region(&mut self) -> Result<(), Stop> {
        let writer = self.plan.writer;
        let failed = |error: anyhow::Error| Stop::Trouble(format!("{error:#}"));
        self.note("cut this region off", true);
        self.hurt = Some(Instant::now());
        self.hurt_nodes.insert(writer);
        let fault = FaultRequest { fault: Fault::CutRegion };
        self.request::<BeginFault>(writer, &fault).await.map_err(failed)?;
        self.wait_for_region(Instant::now() + CUT_NOTICED, all_stopped).await?;
        self.note("all streams have stopped", false);
        self.rest(CUT).await?;

        self.note("reconnect this region", true);
        self.heal().await.map_err(failed)?;
        let healed = Instant::now();
        let deadline = healed + self.wait;
        self.wait_for_region(deadline, RegionSummary::check_current).await?;
        let catch_up_ms = healed.elapsed().as_millis() as u64;
        self.reconnected = Some(Reconnected { catch_up_ms, repaired: None });
        self.note(&format!("all streams have caught up after {}", Millis(catch_up_ms)), true);

        self.note("compare all exchanged tables", true);
        let begun = self.request::<CompareRegions>(writer, &()).await.map_err(failed)?.at;
        let repaired = self.wait_for_region(deadline, |region| repaired(region, begun)).await?;
        self.reconnected = Some(Reconnected { catch_up_ms, repaired: Some(repaired) });
        Ok(())
    }

    async fn wait_for_region<T>(
        &mut self,
        deadline: Instant,
        look: impl Fn(&RegionSummary) -> Result<T, String>,
    ) -> Result<T, Stop> {
        loop {
            match look(&self.agent.status().region.unwrap_or_default()) {
                Ok(found) => return Ok(found),
                Err(why) if Instant::now() > deadline => {
                    return Err(Stop::Trouble(format!("timed out: {why}")));
                }
                Err(_) => self.rest(LOOK).await?,
            }
        }
    }
}

fn all_stopped(region: &RegionSummary) -> Result<(), String> {
    match !region.peers.is_empty() && region.peers.values().all(|peer| peer.problem.is_some()) {
        true => Ok(()),
        false => Err(format!(
            "some streams still run although the drill cut this region off: {}",
            region.line()
        )),
    }
}

/// The rows that differed in the comparisons since `begun`, once all of them have ended.
fn repaired(region: &RegionSummary, begun: u64) -> Result<u64, String> {
    if region.peers.is_empty() {
        return Err("the writer reports no other regions".to_owned());
    }
    match region.peers.iter().find(|(_, peer)| peer.compared_at < Some(begun)) {
        Some((name, _)) => {
            Err(format!("the comparison with {name} has not finished: raise --wait"))
        }
        None => Ok(region.peers.values().map(|peer| peer.repaired).sum()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_comparisons_after_the_cut_count() {
        let mut region = quorate_fixture::region();
        region.peers.values_mut().for_each(|peer| (peer.compared_at, peer.repaired) = (Some(9), 2));
        assert_eq!(repaired(&region, 9), Ok(4));
        assert!(repaired(&region, 10).is_err());
        assert!(repaired(&RegionSummary::default(), 0).is_err(), "no report proves nothing");
    }

    #[test]
    fn the_cut_must_stop_every_stream() {
        let mut region = quorate_fixture::region();
        for name in ["ap", "eu"] {
            assert!(all_stopped(&region).is_err());
            region.peers.get_mut(name).unwrap().problem = Some("cut".to_owned());
        }
        assert_eq!(all_stopped(&region), Ok(()));
    }
}
