//! Plans and the guarantees of quorums as text.

pub mod calculator;
pub mod picture;
pub mod text;

use std::time::Duration;

use serde::Serialize;

use crate::plan::time_words;

/// A measured round-trip.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Measured {
    /// The two regions, or one twice.
    pub between: [String; 2],
    /// `HOST:PORT` of the connections.
    pub address: String,
    /// Median time of a connection.
    pub median_ms: f64,
    /// Time of the fastest connection.
    pub least_ms: f64,
    /// Time of the slowest connection.
    pub most_ms: f64,
    /// Number of connections.
    pub connections: usize,
}

impl Measured {
    /// A sentence for the plan.
    pub fn sentence(&self) -> String {
        let [a, b] = &self.between;
        let place = if a == b { format!("within {a}") } else { format!("between {a} and {b}") };
        let words = |ms: f64| time_words(Duration::from_secs_f64(ms / 1000.0));
        format!(
            "a round trip of {} {place}: the median of {} connections from this host to {}. The \
             connections took {} to {}",
            words(self.median_ms),
            self.connections,
            self.address,
            words(self.least_ms),
            words(self.most_ms),
        )
    }
}
