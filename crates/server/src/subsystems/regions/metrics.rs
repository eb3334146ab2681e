//! Metrics of a region. Unknown values have no series.

use std::fmt;

use quorate_api::status::ClusterStatus;
use quorate_core::region::{PeerReport, RegionStage};

use crate::exposition::{Out, flag, gauge, seconds};

pub(crate) fn encode(status: &ClusterStatus, out: &mut Out<'_>) -> fmt::Result {
    let known = status.region.as_ref().filter(|region| region.stage != RegionStage::Starting);
    let Some(region) = known else { return Ok(()) };
    let mut of_peers = |name, help, value: fn(&PeerReport) -> Option<f64>| {
        let peers = region.peers.iter();
        let series = peers.filter_map(|(n, peer)| Some((vec![("peer", n.as_str())], value(peer)?)));
        out.all(&gauge(name, help), series)
    };
    of_peers("quorate_region_lag_seconds", "Replication lag from another region.", |peer| {
        peer.lag_ms.map(seconds)
    })?;
    of_peers(
        "quorate_region_stream_stopped",
        "1 while the stream from another region is not running.",
        |peer| Some(flag(peer.problem.is_some())),
    )?;
    let counts = [
        (
            "quorate_region_open_conflicts",
            "Conflicts that wait for an operator's decision.",
            region.conflicts_open,
        ),
        ("quorate_region_parked_rows", "Rows in quorate.parked.", region.parked),
    ];
    counts.into_iter().try_for_each(|(name, help, n)| out.one(&gauge(name, help), n as f64))
}
