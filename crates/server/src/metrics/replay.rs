//! Metrics of the standbys' backlog, the forecast and pacing.

use std::fmt;

use super::Snapshot;
use crate::exposition::{Out, gauge, seconds};

impl Snapshot {
    pub(super) fn replay(&self, out: &mut Out<'_>) -> fmt::Result {
        let status = &self.status;
        let writer = status.writer.and_then(|name| status.hears(name)?.status.as_ref());
        let report = writer.and_then(|it| Some(&it.writer.as_ref()?.replay));
        if let Some(ms) = status.failover_forecast_ms {
            let help = "How long writes would pause if the writer crashed now.";
            out.one(&gauge("quorate_failover_forecast_seconds", help), seconds(ms))?;
        }
        let help = "Time that the standby needs to replay the writer's present WAL.";
        self.per_node(out, &gauge("quorate_replay_backlog_seconds", help), |node, _| {
            Some(seconds(report?.backlogs.get(&node)?.ms))
        })?;
        let pace = report.map(|it| it.pace).unwrap_or_default();
        let help = "Share of their time in which sessions may write. 1: they are not slowed.";
        let sizes = ["large", "small"].map(|size| vec![("transactions", size)]);
        out.all(&gauge("quorate_pace_ratio", help), sizes.into_iter().zip(pace.shares()))?;
        let help = "Longest delay that pacing adds to each commit.";
        out.one(&gauge("quorate_pace_commit_delay_seconds", help), seconds(pace.commit_ms.into()))
    }
}
