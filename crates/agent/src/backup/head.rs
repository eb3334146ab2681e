//! Keeps `head.json` current: the sign of life of the cluster that writes the archive.
//!
//! This is a task of its own, so the file stays current while the archiver catches up or fails.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::backup::Head;
use quorate_core::limits::{HEAD_EVERY_MS, HEAD_FLUSH_MARGIN_MS};
use quorate_core::{Moment, Term};
use quorate_link::clock;
use tokio::time::{sleep, timeout};

use super::{Failure, Place, apart, flush, lock, replaced};
use crate::limits::{ARCHIVE_LOOK, ARCHIVE_RETRY, ARCHIVE_STOP_WAIT};
use crate::node::{Node, wall_millis};

/// Runs until the process ends.
pub(super) async fn run(node: Arc<Node>) {
    let mut next: Option<(Place, Term, Moment)> = None;
    loop {
        sleep(ARCHIVE_LOOK).await;
        let (Ok(place), Some(head)) = (Place::of(&node), current(&node)) else { continue };
        let (term, now) = (head.term, clock::now());
        if next.as_ref().is_some_and(|(of, at, due)| *of == place && *at == term && now < *due) {
            continue;
        }
        let written = tokio::select! {
            written = write(place.clone(), head) => written,
            () = replaced(&node, Some(&place.to)) => continue,
        };
        let pause = match written {
            Ok(true) => Duration::from_millis(HEAD_EVERY_MS),
            Ok(false) => ARCHIVE_RETRY,
            // The archiver reports an archive that cannot be written.
            Err(Failure { text: error, .. }) => {
                tracing::debug!(error, "cannot write head.json");
                ARCHIVE_RETRY
            }
        };
        next = Some((place, term, now + pause));
    }
}

/// Archives the latest commits and updates `head.json`, on a writer that is about to stop. A slow
/// archive delays the stop by [`ARCHIVE_STOP_WAIT`] at most.
pub async fn before_stop(node: &Node) {
    let (Ok(place), Some(_)) = (Place::of(node), current(node)) else { return };
    let last = async {
        if let (Ok(_), Some(head)) = (flush(node).await, current(node)) {
            drop(write(place, Head { stopped: true, ..head }).await);
        }
    };
    if timeout(ARCHIVE_STOP_WAIT, last).await.is_err() {
        tracing::info!("this node stops before the archive has the latest commits");
    }
}

/// The head by this writer's own knowledge. `complete_until` is 0 while the archive lacks WAL from
/// before this term.
///
/// Only a writer with a lease has a head: without one, a successor may acknowledge commits.
fn current(node: &Node) -> Option<Head> {
    let term = node.serves(&node.parts.consensus.state())?;
    let (now, at) = (clock::now(), wall_millis());
    node.parts.health.lease_until().filter(|until| *until > now)?;
    let released = node.parts.aggregator.snapshot().quorum;
    let released = released.flush.filter(|_| released.term == term)?;
    let mut archiving = lock(&node.backups.archiving);
    let archiving = archiving.as_mut().filter(|a| a.term == term && a.stored.0 > 0)?;
    archiving.ends.note(released, now);
    let age = archiving.ends.age(archiving.stored, now);
    let behind = age.map_or(at, |age| age.as_millis() as u64 + HEAD_FLUSH_MARGIN_MS);
    Some(Head {
        term,
        writer: node.parts.me,
        timeline: archiving.timeline,
        end: archiving.stored,
        at,
        complete_until: at.saturating_sub(behind),
        host: host(node),
        stopped: false,
    })
}

/// This node's [`Head::host`]. A copied virtual machine has another boot, and a copied directory
/// another inode.
pub(super) fn host(node: &Node) -> Option<String> {
    let read = || {
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let dir = node.parts.archive_env.parent()?.metadata().ok()?;
        Some(format!("{}-{:x}-{:x}", boot.get(..8)?, dir.dev(), dir.ino()))
    };
    node.backups.host.get_or_init(read).clone()
}

/// Returns whether the writer knew until when the archive is complete.
async fn write(place: Place, head: Head) -> Result<bool, Failure> {
    let is_known = head.complete_until > 0;
    apart(move || quorate_backup::write_head(&*place.open()?, head)).await.map(|()| is_known)
}
