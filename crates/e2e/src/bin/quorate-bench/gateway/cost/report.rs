//! Makes the table from the rounds' costs. Pure.

use std::fmt;

use super::contenders::Contender;
use crate::table::{markdown, middle};

const HEAD: [&str; 8] =
    ["case", "contender", "/s", "proxy", "PostgreSQL", "together", "Quorate's ratio", "its range"];

/// The cost of one statement in one round, in microseconds of processor time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cost {
    pub(super) proxy: f64,
    pub(super) postgres: f64,
    /// Statements a second.
    pub(super) rate: f64,
}

impl Cost {
    fn together(&self) -> f64 {
        self.proxy + self.postgres
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} + {:.1} µs, {:.0} /s", self.proxy, self.postgres, self.rate)
    }
}

/// A row of medians for each contender. All but the first have the first one's ratio to them.
pub(super) fn rows(
    case: &str,
    contenders: &[Contender<'_>],
    costs: &[Vec<Cost>],
) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for (contender, own) in contenders.iter().zip(costs) {
        let median = |of: fn(&Cost) -> f64| middle(own.iter().map(of).collect());
        let mut row = vec![
            case.to_owned(),
            contender.route.label.clone(),
            format!("{:.0}", median(|cost| cost.rate)),
            format!("{:.1}", median(|cost| cost.proxy)),
            format!("{:.1}", median(|cost| cost.postgres)),
            format!("{:.1}", median(Cost::together)),
        ];
        row.extend(if rows.is_empty() { Default::default() } else { ratio(&costs[0], own) });
        rows.push(row);
    }
    rows
}

pub(super) fn table(rows: &[Vec<String>]) -> String {
    markdown(&HEAD, rows)
}

/// The median of the rounds' ratios, and their range.
fn ratio(tested: &[Cost], other: &[Cost]) -> [String; 2] {
    let ratios: Vec<_> = tested
        .iter()
        .zip(other)
        .map(|(tested, other)| tested.together() / other.together())
        .collect();
    let least = ratios.iter().copied().fold(f64::INFINITY, f64::min);
    let most = ratios.iter().copied().fold(0.0, f64::max);
    [format!("{:.2}", middle(ratios)), format!("{least:.2} to {most:.2}")]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_compares_the_sums_of_the_same_round() {
        let costs = |all: [f64; 3]| all.map(|postgres| Cost { proxy: 10.0, postgres, rate: 1.0 });
        let found = ratio(&costs([10.0, 50.0, 110.0]), &costs([10.0, 10.0, 50.0]));
        assert_eq!(found, ["2.00", "1.00 to 3.00"]);
    }
}
