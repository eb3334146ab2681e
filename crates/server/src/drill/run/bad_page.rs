//! The steps of the drill `bad-page`. The fault language has no words for pages.

use std::collections::BTreeMap;
use std::time::Instant;

use quorate_api::Endpoint;
use quorate_api::drills::{BeginFault, Fault, FaultRequest, RepairDrillTable, ScrubDrillTable};
use quorate_api::scrub::RepairRequest;
use quorate_core::NodeId;
use quorate_core::drill::FoundPage;
use quorate_core::scrub::{Tally, pages};
use tokio::time::timeout;

use super::{Run, Stop};
use crate::web::client::ask_node;

impl Run {
    /// Damages a page of the victim, and has the writer find and repair it.
    pub(super) async fn damage_page(&mut self) -> Result<(), Stop> {
        let victim = self.plan.victim;
        // Its checkpoint also puts the page into the victim's file.
        self.expect_damage(None).await?;
        self.note("the copies of the drill's table agree", false);

        self.note(&format!("overwrite one of its pages on {victim} with zeros"), true);
        let hurt = *self.hurt.insert(Instant::now());
        self.hurt_nodes.insert(victim);
        let fault = FaultRequest { fault: Fault::ZeroPage };
        let begun = self.request::<BeginFault>(victim, &fault).await;
        begun.map_err(|error| Stop::Trouble(format!("{error:#}")))?;
        self.expect_damage(Some(victim)).await?;
        let found_ms = hurt.elapsed().as_millis() as u64;
        self.found_page = Some(FoundPage { found_ms, repaired_ms: None });
        self.note("a scrub of the table has found the page", true);

        let done = self.ask_writer::<RepairDrillTable>(&RepairRequest { node: victim }).await?;
        let repaired_ms = Some(hurt.elapsed().as_millis() as u64);
        if done.replaced.is_empty() {
            return Err(Stop::Trouble("the repair has replaced no page".to_owned()));
        }
        self.note(&format!("{victim} has replaced {}", pages(done.replaced.len() as u64)), true);
        self.wait_whole(Instant::now() + self.wait).await.map_err(Stop::Trouble)?;
        self.expect_damage(None).await?;
        self.found_page = Some(FoundPage { found_ms, repaired_ms });
        self.note("the copies agree again", false);
        Ok(())
    }

    async fn expect_damage(&mut self, on: Option<NodeId>) -> Result<(), Stop> {
        let tally = self.ask_writer::<ScrubDrillTable>(&()).await?;
        check(&tally, on).map_err(Stop::Trouble)
    }

    /// These requests wait for checkpoints, so they get the drill's whole time.
    async fn ask_writer<E: Endpoint>(&mut self, request: &E::Request) -> Result<E::Response, Stop> {
        let writer = self.plan.writer;
        let answer = tokio::select! {
            answer = timeout(self.wait, ask_node::<E>(&self.agent.node, writer, request)) => answer,
            _ = self.aborted.wait_for(|is_aborted| *is_aborted) => return Err(Stop::Aborted),
        };
        let why = match answer {
            Ok(Ok(Ok(answer))) => return Ok(answer),
            Ok(Ok(Err(problem))) => format!("{writer}: {}", problem.sentence()),
            Ok(Err(error)) => format!("cannot reach {writer}: {error:#}"),
            Err(_) => format!("{writer} has not finished in time: raise --wait"),
        };
        Err(Stop::Trouble(why))
    }
}

/// Fails unless the scrub has read all nodes, and has found exactly one page on this node, or none.
fn check(tally: &Tally, on: Option<NodeId>) -> Result<(), String> {
    if let Some((node, why)) = tally.missed.first_key_value() {
        return Err(format!("the scrub has missed {node}: {why}"));
    }
    let expected: BTreeMap<NodeId, u64> = on.map(|node| (node, 1)).into_iter().collect();
    if tally.damaged == expected {
        return Ok(());
    }
    let (found, expected) = (pages(tally.damaged_pages()), u8::from(on.is_some()));
    Err(format!(
        "the scrub has found damage in {found} of the drill's table, and not in {expected}"
    ))
}

#[cfg(test)]
mod tests {
    use quorate_fixture::node;

    use super::*;

    #[test]
    fn only_the_damaged_page_may_be_found() {
        let (clean, victim) = (Tally::default(), node("n2"));
        let found = Tally { damaged: [(victim, 1)].into(), ..Tally::default() };
        assert!(check(&clean, None).is_ok() && check(&found, Some(victim)).is_ok());
        assert!(check(&clean, Some(victim)).is_err() && check(&found, None).is_err());
        assert!(check(&found, Some(node("n3"))).is_err());
        assert!(check(&Tally { missed: [(victim, String::new())].into(), ..clean }, None).is_err());
    }
}
