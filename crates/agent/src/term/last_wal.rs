//! The last step of a switchover: stops the server, and gives the successor all that it has written.
//!
//! Vacuum and other background work write WAL while clients are held, so only a stopped server's WAL
//! has an end. A clean shutdown would make clients wait for every dirty buffer.
//!
//! No acknowledged commit depends on this step. If it fails, this node may have to rewind.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_core::backup::Lineage;
use quorate_core::candidates::planned_successor;
use quorate_core::{Lsn, NodeId, Term};
use quorate_link::clock;
use quorate_postgres::{Mode, Promoted, WalDir, WalScan};
use quorate_replication::LastWal;
use tokio::time::{sleep, timeout};

use crate::node::Node;

/// How much this step may add to the clients' pause, on quick lines and disks.
const WAIT: Duration = Duration::from_secs(1);
/// The same on slow ones. The node's loop waits too, and must not look stalled.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Pause between two looks at the successor's position.
const LOOK: Duration = Duration::from_millis(1);

/// The caller must resign afterwards. Does nothing in a handover to another cluster.
pub(crate) async fn hand_over(node: &Node, term: Term, promoted: Promoted) {
    let Some(successor) = node.with_view(planned_successor) else { return };
    node.parts.gate.close();
    node.parts.aggregator.fence();
    let (began, limit) = (clock::now(), WAIT_MAX.min(WAIT + node.slowness().commit()));
    let sent = timeout(limit, stop_and_send(node, term, promoted, successor)).await;
    let took = clock::now().since(began);
    match sent.context("clients would wait too long").flatten() {
        Ok(end) => tracing::info!(%successor, %end, ?took, "the next writer has all local WAL"),
        Err(why) => tracing::info!(
            %successor, %why,
            "the next writer has all acknowledged commits, but this node may have to rewind"
        ),
    }
}

async fn stop_and_send(
    node: &Node,
    term: Term,
    promoted: Promoted,
    successor: NodeId,
) -> Result<Lsn> {
    let (aggregator, timeline) = (&node.parts.aggregator, promoted.tli);
    let database = node.parts.database.as_ref().context("no data directory")?;
    let segment_bytes = database.wal.segment_bytes().context("the server has never run")?;
    let position = || {
        let heard = aggregator.snapshot().links.get(&successor).copied().flatten();
        heard.map(|it| it.at).context("its stream has ended")
    };
    // Replay ends between two records, which a flush need not.
    let before = position()?;
    let from = before.apply.max(promoted.fork_lsn);
    let (options, history) =
        (Arc::clone(&database.options), Lineage { timeline, forks: Vec::new() });
    let scan = WalScan::new(WalDir::of_data(&options.data_dir, history, segment_bytes), from);
    let tunnels = aggregator.handover.announce(term);
    let (_, scan) =
        tokio::join!(database.server.stop(Mode::Immediate), read_to(scan, before.flush));
    let end = read_to(scan?, Lsn(u64::MAX)).await?.last.map_or(from, |record| record.end);
    let open =
        Arc::new(move |at| quorate_postgres::open_segment(&options, timeline, at, segment_bytes));
    tunnels.send_replace(Some(LastWal { end, segment_bytes, open }));
    while before.flush < end && position()?.flush < end {
        sleep(LOOK).await;
    }
    Ok(end)
}

async fn read_to(mut scan: WalScan, limit: Lsn) -> Result<WalScan> {
    Ok(tokio::task::spawn_blocking(move || scan.read_to(limit).map(|()| scan)).await??)
}
