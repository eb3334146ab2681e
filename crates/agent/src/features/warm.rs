//! Keeps the writer's working set in the kernel's cache of each standby that may succeed it.
//!
//! ```text
//! writer: list of buffers ── a part ──▶ standby: reads those blocks from its own disk
//!                         ◀── done ────
//! ```
//!
//! Warming is only a hint. No election waits for it, and no failure of it stops a switchover.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_core::{NodeId, Term};
use quorate_link::{Kind, frame};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::node::while_writer::{Turn, WriterWork, while_writer};
use crate::node::{Node, Reigning};

mod message;
mod standby;

use message::{MESSAGE_BYTES_MAX, MESSAGE_WAIT, PART_EXTENTS, Part, Progress, Urgency};
pub use standby::serve;

/// The longest delay of a switchover.
pub const SWITCHOVER_WAIT: Duration = Duration::from_secs(10);
/// The least pause between two rounds.
const ROUND_PAUSE: Duration = Duration::from_secs(60);
/// The pause is at least this many times as long as a listing, which is slow with many buffers.
const PAUSE_PER_LISTING: u32 = 100;
/// A list serves until sessions have read this many blocks, or 16 MB. Listing takes a transaction
/// ID and writes WAL, which an idle cluster should not do.
const NEW_BLOCKS_MIN: u64 = 2048;

/// The writer's last list of buffers.
pub struct Buffers {
    node: Arc<Node>,
    list: Mutex<Option<List>>,
}

impl Buffers {
    pub(crate) fn new(node: &Arc<Node>) -> Arc<Self> {
        Arc::new(Self { node: Arc::clone(node), list: Mutex::default() })
    }
}

#[derive(Clone)]
struct List {
    term: Term,
    blocks_read: u64,
    took: Duration,
    extents: Arc<str>,
}

/// Warms the target of a switchover, or else all possible targets. Returns within
/// [`SWITCHOVER_WAIT`], and may be dropped. Call it while clients are still served.
pub async fn before_switchover(buffers: &Buffers, target: Option<NodeId>) {
    let round = Box::pin(round(buffers, target, Urgency::Switchover));
    match timeout(SWITCHOVER_WAIT, round).await {
        Ok(problems) => problems.iter().for_each(|problem| log(problem)),
        Err(_) => log("the switchover does not wait for the rest of the blocks"),
    }
}

/// Works whenever this node is the writer, until the process ends.
pub(crate) async fn run(buffers: Arc<Buffers>) {
    while_writer(Arc::clone(&buffers.node), Rounds { buffers, problems: Vec::new() }).await;
}

/// The regular rounds. Each problem is logged once while it lasts.
struct Rounds {
    buffers: Arc<Buffers>,
    problems: Vec<String>,
}

impl WriterWork for Rounds {
    type Plan = ();

    fn plan(node: &Node, _: &Reigning, (): &()) -> Option<()> {
        (!node.awaits_calm()).then_some(())
    }

    async fn work(&mut self, turn: Turn<()>) {
        let next_round = async {
            let listing = self.buffers.list.lock().await.as_ref().map(|list| list.took);
            sleep(ROUND_PAUSE.max(listing.unwrap_or_default() * PAUSE_PER_LISTING)).await;
            Box::pin(round(&self.buffers, None, Urgency::Routine)).await
        };
        let problems = tokio::select! {
            problems = next_round => problems,
            () = turn.over() => return,
        };
        problems.iter().filter(|it| !self.problems.contains(it)).for_each(|it| log(it));
        self.problems = problems;
    }

    fn rest(&mut self, node: &Node) {
        if let Ok(mut list) = self.buffers.list.try_lock() {
            list.take_if(|_| node.reigning.borrow().is_none());
        }
    }
}

fn log(because: &str) {
    tracing::info!(because, "the next writer may begin with a cold cache");
}

/// Sends the list to the promotable standbys, or to one. Returns the problems.
async fn round(buffers: &Buffers, only: Option<NodeId>, urgency: Urgency) -> Vec<String> {
    let node = &buffers.node;
    let document = node.parts.consensus.state().document();
    let mut standbys: Vec<_> = node.parts.aggregator.snapshot().links.into_keys().collect();
    standbys.retain(|it| document.node(*it).may_write() && only.is_none_or(|only| only == *it));
    if standbys.is_empty() {
        return Vec::new();
    }
    let extents = match list(buffers, urgency).await {
        Ok(Some(list)) => list.extents,
        Ok(None) => return Vec::new(),
        Err(error) => return vec![format!("{error:#}")],
    };
    let mut sends = JoinSet::new();
    for standby in standbys {
        let sent = send(node.parts.links.clone(), standby, Arc::clone(&extents), urgency);
        sends.spawn(async move { sent.await.err().map(|error| format!("{standby}: {error:#}")) });
    }
    sends.join_all().await.into_iter().flatten().collect()
}

/// A recent list. `None` if the writer has read too little to delay a switchover for it.
async fn list(buffers: &Buffers, urgency: Urgency) -> Result<Option<List>> {
    let admin = &buffers.node.parts.database.as_ref().context("no data directory")?.admin;
    let term = buffers.node.parts.consensus.state().authority.term;
    let mut last = buffers.list.lock().await;
    last.take_if(|list| list.term != term);
    let blocks_read = admin.blocks_read().await?;
    if needs_listing(last.as_ref().map(|list| list.blocks_read), blocks_read, urgency) {
        let began = Instant::now();
        let extents = admin.buffers().await?;
        let extents = extents.context("PostgreSQL's contrib module pg_buffercache is missing")?;
        *last = Some(List { term, blocks_read, took: began.elapsed(), extents: extents.into() });
    }
    Ok(last.clone())
}

fn needs_listing(read_at_last: Option<u64>, read_now: u64, urgency: Urgency) -> bool {
    match (read_at_last, urgency) {
        (None, Urgency::Routine) => true,
        (last, _) => last.unwrap_or(0).abs_diff(read_now) >= NEW_BLOCKS_MIN,
    }
}

async fn send(
    links: quorate_link::Links,
    standby: NodeId,
    extents: Arc<str>,
    urgency: Urgency,
) -> Result<()> {
    let stream = links.dial(standby, Kind::Warm).await;
    let mut stream = stream.context("it is unreachable, or runs a release without warming")?;
    let (mut lines, mut progress) = (extents.lines().peekable(), Progress::default());
    while lines.peek().is_some() && !progress.is_full {
        let extents = lines.by_ref().take(PART_EXTENTS).map(str::to_owned).collect();
        let exchange = async {
            frame::write_json(&mut stream, &Part { urgency, extents }, MESSAGE_BYTES_MAX).await?;
            frame::read_json(&mut stream, MESSAGE_BYTES_MAX).await
        };
        progress = timeout(MESSAGE_WAIT, exchange).await.context("it reads too slowly")??;
    }
    let Progress { bytes, bytes_from_disk, .. } = progress;
    match urgency {
        Urgency::Routine => tracing::debug!(%standby, bytes, bytes_from_disk, "warmed a standby"),
        Urgency::Switchover => tracing::info!(%standby, bytes, bytes_from_disk, "warmed a standby"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_writer_lists_its_buffers_once() {
        assert!(needs_listing(None, 300, Urgency::Routine));
        assert!(!needs_listing(Some(300), 400, Urgency::Routine));
        assert!(!needs_listing(None, 300, Urgency::Switchover));
        assert!(needs_listing(Some(300), 9000, Urgency::Switchover));
        assert!(needs_listing(Some(9000), 0, Urgency::Routine), "the statistics were reset");
    }
}
