//! Metrics of a pair of clusters. Unknown values have no series.

use std::fmt;

use quorate_api::status::ClusterStatus;
use quorate_core::state::Stance;

use crate::exposition::{Out, flag, gauge, seconds};

pub(crate) fn encode(status: &ClusterStatus, out: &mut Out<'_>) -> fmt::Result {
    let Some(follow) = &status.follow else { return Ok(()) };
    let all = [
        (
            "quorate_follows",
            "1 while this cluster follows, and so has no writer.",
            Some(flag(follow.stance == Stance::Follows)),
        ),
        (
            "quorate_follower_lag_seconds",
            "Each follower that answers has every commit that is older than this.",
            follow.all().filter_map(|it| it.lag_ms).max().map(seconds),
        ),
        (
            "quorate_lead_rehearsed_timestamp_seconds",
            "When the lead last changed as planned.",
            follow.rehearsed.map(seconds),
        ),
    ];
    all.into_iter().try_for_each(|(name, help, value)| {
        value.map_or(Ok(()), |v| out.one(&gauge(name, help), v))
    })
}
