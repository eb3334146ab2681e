//! The section about regions: the stream from each peer, and the conflicts.

use maud::{Html, html};
use quorate_core::limits::{REGION_CLOCK_SKEW_MS, REGION_LAG_MS};
use quorate_core::region::{PeerReport, RegionStage, RegionSummary};

use crate::context::Panel;
use crate::markup::Head::{Explained, Figure, Text};
use crate::markup::{Level, count, head, moment, ms, or_dash, plain, prose, tag, wide};

/// The panel of a cluster that is a region.
pub(crate) fn panel(summary: &RegionSummary) -> Panel {
    Panel { area: "regions", title: "Regions", line: summary.line(), details: region(summary) }
}

/// Shows the region's stage, its streams and its counts. The top of the page shows its problems.
fn region(region: &RegionSummary) -> Html {
    let table = html! { table {
        (head(&[
            Text("From"), Text("Stream"),
            Explained("Lag", "Age of the last heartbeat applied from the other region"),
            Figure("Clock"), Text("Last comparison"),
        ]))
        tbody { @for (name, peer) in &region.peers { (row(name, peer)) } }
    } };
    html! {
        p { "Region " b { (region.name) } " " (region.stage_words()) "." }
        @if !region.peers.is_empty() { (wide("Streams from other regions", &table)) }
        @if region.stage != RegionStage::Starting {
            p { "Conflicts in the last 24 hours: " (count(region.conflicts_today))
                ". Open conflicts: " (count(region.conflicts_open))
                ". Parked rows: " (count(region.parked)) ". "
                (prose("`quorate region status` lists the tables.")) }
        }
    }
}

fn row(name: &str, peer: &PeerReport) -> Html {
    let clock = peer.clock_ahead_ms.map(|ahead| match ahead.unsigned_abs() {
        0..=REGION_CLOCK_SKEW_MS => "agrees".to_owned(),
        offset => format!("{} {}", ms(offset), if ahead > 0 { "ahead" } else { "behind" }),
    });
    html! { tr {
        th scope="row" data-label="From" { (name) }
        td data-label="Stream" { @match (&peer.problem, peer.lag_ms) {
            (Some(problem), _) => { (tag(Level::Warning, "stopped")) div.evidence { (problem) } },
            (None, _) if peer.tables_to_copy > 0 => (tag(Level::Notice, "copying")),
            (None, None) => (plain("connecting")),
            (None, Some(lag)) if lag > REGION_LAG_MS => (tag(Level::Warning, "late")),
            (None, Some(_)) => (tag(Level::Good, "running")),
        } }
        td.n data-label="Lag" { (or_dash(peer.lag_ms.map(ms))) }
        td.n data-label="Clock" { (or_dash(clock)) }
        td data-label="Last comparison" { @match (peer.compared_at, peer.repaired) {
            (None, _) => "none yet",
            (Some(at), 0) => { (moment(at)) ", no differences" },
            (Some(at), rows) => { (moment(at)) ", rows repaired: " (count(rows)) },
        } }
    } }
}
