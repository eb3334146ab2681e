//! Compares the records of one sequence on PostgreSQL and through a gateway. Pure.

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

/// The first difference. Different rows take precedence, because they are worse.
pub(super) fn difference(plain: &Record, gateway: &Record) -> Option<Failure> {
    let mut listing = Listing::default();
    for ((expected, wanted), (got, seen)) in plain.steps().zip(gateway.steps()) {
        for (expected, got) in expected.iter().zip(got) {
            let subject = expected.message.to_string();
            if expected == got {
                listing.text += &format!("  {subject}  ->  {got}\n");
            } else {
                listing.differ(Kind::DifferentAnswer, &subject, expected, got);
            }
        }
        if wanted.reports != seen.reports {
            let subject = "notifications and reported settings";
            listing.differ(Kind::DifferentAnswer, subject, &wanted.reports, &seen.reports);
        }
        if wanted.ids != seen.ids {
            let [wanted, seen] = [wanted, seen].map(|it| format!("{:?}", it.ids));
            listing.differ(Kind::DifferentRows, "a second connection sees", &wanted, &seen);
        }
        listing.text += "  --\n";
    }
    let violation =
        listing.violations.into_iter().min_by_key(|it| it.kind != Kind::DifferentRows)?;
    Some(Failure { violation, listing: listing.text })
}

impl Record {
    fn steps(&self) -> impl Iterator<Item = (&[Exchange], &Observation)> {
        let mut rest = &self.exchanges[..];
        let steps = self.observations.iter();
        steps.map_while(move |it| Some((rest.split_off(..it.exchanges)?, it)))
    }
}

#[derive(Default)]
struct Listing {
    text: String,
    violations: Vec<Violation>,
}

impl Listing {
    fn differ<T: std::fmt::Display>(&mut self, kind: Kind, subject: &str, plain: &T, gateway: &T) {
        self.text += &format!("! {subject}\n    PostgreSQL: {plain}\n    gateway:    {gateway}\n");
        self.violations.push(Violation { kind, detail: format!("{gateway} instead of {plain}") });
    }
}
