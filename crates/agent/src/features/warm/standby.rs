//! Reads the blocks that the writer names, at a rate that leaves most of the disk to replay.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_core::NodeId;
use quorate_link::{LinkStream, frame};
use quorate_postgres::page_cache::{DiskReads, Extent};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout};

use super::message::{MESSAGE_BYTES_MAX, MESSAGE_WAIT, Part, Progress, Urgency};
use crate::node::Node;

/// Reads in a second. A basic cloud volume allows 3,000, and 125 MB.
const ROUTINE_RATE: DiskReads = DiskReads { count: 500, bytes: 16_000_000 };
const SWITCHOVER_RATE: DiskReads = DiskReads { count: 2000, bytes: 80_000_000 };
/// A round fills at most one of this many parts of the standby's memory.
const MEMORY_PARTS: u64 = 2;

/// One read at a time, so that a disk that hangs keeps only one thread.
static READER: Semaphore = Semaphore::const_new(1);

/// Serves one round of the writer.
pub async fn serve(node: Arc<Node>, peer: NodeId, mut stream: LinkStream) {
    if let Err(error) = read_parts(&node, peer, &mut stream).await {
        tracing::debug!(%peer, %error, "a warming stream ended");
    }
}

async fn read_parts(node: &Node, peer: NodeId, stream: &mut LinkStream) -> Result<()> {
    let database = node.parts.database.as_ref().context("no data directory")?;
    let room = database.host.as_ref().map_or(u64::MAX, |host| host.memory / MEMORY_PARTS);
    let mut progress = Progress::default();
    while !progress.is_full {
        let part: Part =
            timeout(MESSAGE_WAIT, frame::read_json(stream, MESSAGE_BYTES_MAX)).await??;
        for extent in part.extents.iter().filter_map(|line| Extent::parse(line)) {
            // In an election, replay needs the whole disk.
            let is_writer = node.parts.consensus.state().authority.writer == Some(peer);
            ensure!(is_writer && node.follows.borrow().is_some(), "this node does not follow it");
            let permit = timeout(MESSAGE_WAIT, READER.acquire()).await??;
            let (options, began) = (Arc::clone(&database.options), Instant::now());
            let read = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                extent.read(&options)
            });
            // Replay has not created the file yet, or has removed it.
            let Ok(reads) = read.await? else { continue };
            progress.bytes += extent.bytes();
            progress.bytes_from_disk += reads.bytes;
            if reads.count > 0 {
                sleep_until(began + time_for(reads, part.urgency)).await;
            }
        }
        progress.is_full = progress.bytes >= room;
        timeout(MESSAGE_WAIT, frame::write_json(stream, &progress, MESSAGE_BYTES_MAX)).await??;
    }
    Ok(())
}

/// The least time that these reads may take.
fn time_for(reads: DiskReads, urgency: Urgency) -> Duration {
    let rate = match urgency {
        Urgency::Routine => ROUTINE_RATE,
        Urgency::Switchover => SWITCHOVER_RATE,
    };
    let by_count = Duration::from_secs(reads.count.into()) / rate.count;
    by_count.max(Duration::from_micros(reads.bytes * 1_000_000 / rate.bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_the_number_and_the_size_of_reads_are_limited() {
        let ms = |count, bytes, urgency| time_for(DiskReads { count, bytes }, urgency).as_millis();
        assert_eq!(ms(1, 64 * 8192, Urgency::Routine), 32);
        assert_eq!(ms(32, 32 * 8192, Urgency::Routine), 64);
        assert_eq!(ms(32, 32 * 8192, Urgency::Switchover), 16);
    }
}
