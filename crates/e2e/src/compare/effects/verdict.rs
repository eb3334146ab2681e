//! Compares the outcomes of one case on PostgreSQL and through a gateway. Pure.

use super::case::Case;
use super::statements::PAGES;
use crate::compare::difference::Listing;
use crate::compare::transcript::Exchange;
use crate::compare::violation::{Failure, Kind};

/// The answers of a turn, and the state after it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Outcome {
    pub(super) exchanges: Vec<Exchange>,
    /// The settings that the server has reported to the client.
    pub(super) reports: String,
    /// How often the case's statements have advanced the sequence `runs`.
    pub(super) runs: u64,
    /// The committed rows of all tables.
    pub(super) rows: String,
}

/// Lists the turns that both have played, if one of them differs.
pub(super) fn difference(case: &Case, plain: &[Outcome], gateway: &[Outcome]) -> Option<Failure> {
    let mut listing = Listing::default();
    listing.text = format!("through {}:\n", case.route);
    for (client, startup) in case.startups.iter().enumerate() {
        listing.text += &format!("client {client} logs in with {startup}\n");
    }
    for ((turn, expected), got) in case.turns.iter().zip(plain).zip(gateway) {
        let cancel = if turn.cancels { ", with a cancel request" } else { "" };
        listing.text += &format!("client {}{cancel}\n", turn.client);
        for (expected, got) in expected.exchanges.iter().zip(&got.exchanges) {
            let is_cost = |it: &Exchange| it.answer.value().is_some_and(|it| it.ends_with(PAGES));
            let are_costs = is_cost(expected) && is_cost(got);
            let kind = if are_costs { Kind::DifferentCost } else { Kind::DifferentAnswer };
            listing.exchange(kind, expected, got);
        }
        let reports = "reported settings";
        listing.compare(Kind::DifferentAnswer, reports, &expected.reports, &got.reports);
        listing.compare(Kind::DifferentRuns, "runs so far", &expected.runs, &got.runs);
        listing.compare(Kind::DifferentRows, "the tables have", &expected.rows, &got.rows);
    }
    listing.failure()
}
