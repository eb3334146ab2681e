//! Compares another node's WAL with that of the node that starts over.

use anyhow::Result;
use quorate_api::status::ClusterStatus;
use quorate_core::authority::Authority;
use quorate_core::status::{Doing, NodeStatus};
use quorate_core::{Lsn, NodeId, TimelineId};

use super::copies::Remark;

/// `own` is where the new epoch's WAL would end.
pub(super) fn judge(node: NodeId, answer: Result<ClusterStatus>, own: (TimelineId, Lsn)) -> Remark {
    let cluster = match answer {
        Ok(cluster) => cluster,
        Err(why) => return Remark::Note(format!("{node} was not examined: {why}.")),
    };
    let status = cluster.nodes.get(&node).and_then(|member| member.status.as_ref());
    if let Some(writer) = cluster.writer.filter(|_| cluster.leader.is_some()) {
        return Remark::Loss(format!(
            "{node} still has a majority, with the writer {writer}: see `quorate status` there."
        ));
    }
    match status.and_then(|status| wal_end(status, &cluster.authority)) {
        Some(end @ (timeline, lsn)) if end > own => Remark::Loss(format!(
            "{node} still runs, and has more WAL, up to {lsn} (timeline {timeline}): recover there \
             instead."
        )),
        Some(_) => Remark::Note(format!("{node} still runs, and has no later WAL: stop it.")),
        None if status.is_some_and(|it| matches!(it.doing, Doing::Cloning | Doing::Rewinding)) => {
            Remark::Note(format!("{node} still runs, and was replacing its data: stop it."))
        }
        None => Remark::Loss(format!(
            "{node} still runs, but its PostgreSQL reports no position: stop Quorate there, and \
             compare what `quorate recover` shows there."
        )),
    }
}

fn wal_end(status: &NodeStatus, authority: &Authority) -> Option<(TimelineId, Lsn)> {
    let reported = status.report.as_ref().map(|report| (report.owner(), report.lsn));
    let probed = status.server.as_ref().and_then(|server| {
        // Without a walreceiver, a standby names no timeline. The latest possible one errs towards
        // a warning.
        let mut reigns = authority.reigns.iter();
        let begun = reigns.rfind(|it| it.fork.unwrap_or(it.elected_at.lsn) < server.flushed);
        Some((server.timeline.max(begun.map(|it| it.timeline))?, server.flushed))
    });
    reported.filter(|(_, end)| probed.is_none_or(|(_, flushed)| flushed <= *end)).or(probed)
}
