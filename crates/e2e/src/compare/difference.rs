//! Compares the records of one sequence on PostgreSQL and through a gateway. Pure.

use std::fmt::Display;

use super::transcript::Exchange;
use super::violation::{Failure, Kind, Violation};

/// What a sequence did on one server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) exchanges: Vec<Exchange>,
    pub(super) observations: Vec<Observation>,
}

/// The state after a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Observation {
    /// Number of exchanges in the step.
    pub(super) exchanges: usize,
    /// The rows that a second connection sees.
    pub(super) ids: Vec<u32>,
    /// The notifications and reported settings that the client has received.
    pub(super) reports: String,
}

/// Lists all steps, if one of them differs.
pub(super) fn difference(plain: &Record, gateway: &Record) -> Option<Failure> {
    let mut listing = Listing::default();
    for ((expected, wanted), (got, seen)) in plain.steps().zip(gateway.steps()) {
        for (expected, got) in expected.iter().zip(got) {
            listing.exchange(Kind::DifferentAnswer, expected, got);
        }
        let subject = "notifications and reported settings";
        listing.compare(Kind::DifferentAnswer, subject, &wanted.reports, &seen.reports);
        let [wanted, seen] = [wanted, seen].map(|it| format!("{:?}", it.ids));
        listing.compare(Kind::DifferentRows, "a second connection sees", &wanted, &seen);
        listing.text += "  --\n";
    }
    listing.failure()
}

impl Record {
    fn steps(&self) -> impl Iterator<Item = (&[Exchange], &Observation)> {
        let mut rest = &self.exchanges[..];
        let steps = self.observations.iter();
        steps.map_while(move |it| Some((rest.split_off(..it.exchanges)?, it)))
    }
}

/// The text of a failure, with both sides of each difference.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) text: String,
    violations: Vec<Violation>,
}

impl Listing {
    /// Lists a message, also if its answers agree.
    pub(super) fn exchange(&mut self, kind: Kind, plain: &Exchange, gateway: &Exchange) {
        if plain == gateway {
            self.text += &format!("  {}  ->  {gateway}\n", plain.message);
        }
        self.compare(kind, &plain.message.to_string(), plain, gateway);
    }

    pub(super) fn compare<T>(&mut self, kind: Kind, subject: &str, plain: &T, gateway: &T)
    where
        T: Display + PartialEq,
    {
        if plain != gateway {
            self.text +=
                &format!("! {subject}\n    PostgreSQL: {plain}\n    gateway:    {gateway}\n");
            let detail = format!("{gateway} instead of {plain}");
            self.violations.push(Violation { kind, detail });
        }
    }

    /// The first difference. Different effects take precedence, because they are worse.
    pub(super) fn failure(self) -> Option<Failure> {
        let is_effect =
            |it: &Violation| matches!(it.kind, Kind::DifferentRows | Kind::DifferentRuns);
        let violation = self.violations.into_iter().min_by_key(|it| !is_effect(it))?;
        Some(Failure { violation, listing: self.text })
    }
}
