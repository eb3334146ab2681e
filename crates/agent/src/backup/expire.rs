//! Removes backups and WAL that nobody needs any more. [`retain`] decides which.

use std::sync::Arc;

use quorate_core::backup::{BackupSpec, retain};
use quorate_core::coordinator::Peer;
use quorate_core::state::{State, WallMillis};
use quorate_link::clock;
use tokio::time::sleep;

use super::{apart, copier, replaced, store};
use crate::limits::{BACKUP_LOOK, COPIER_SILENT, EXPIRE_EVERY};
use crate::node::{Node, wall_millis};

/// Runs until the process ends. The writer's node alone removes: once a day, after each backup, and when the
/// cluster document has other settings for backups.
pub(super) async fn run(node: Arc<Node>) {
    let mut last = clock::now();
    let (mut seen, mut used) = (None, None);
    let mut said = String::new();
    loop {
        sleep(BACKUP_LOOK).await;
        let state = node.parts.consensus.state();
        let newest = state.events.iter().rev().find(|event| event.kind == "backup").map(|e| e.seq);
        let document = state.document();
        let is_new = newest > seen || used.as_ref() != Some(&document.backup);
        let is_due = is_new || clock::now().since(last) >= EXPIRE_EVERY;
        let writes = node.serves(&state).is_some() && document.archive.to.is_some();
        if !is_due || !writes || copier(&node).is_some() {
            continue;
        }
        (last, seen, used) = (clock::now(), newest, Some(document.backup.clone()));
        let expired = tokio::select! {
            expired = expire(&node, &state, earliest(&node)) => expired,
            () = replaced(&node, document.archive.to.as_deref()) => continue,
        };
        match expired {
            Ok(()) => said.clear(),
            Err(why) if why == said => {}
            Err(why) => {
                tracing::warn!("{why}");
                said = why;
            }
        }
    }
}

/// The time by the clock that is furthest behind: backups must not look old because one clock is fast.
fn earliest(node: &Node) -> WallMillis {
    let now = clock::now();
    let told = |peer: Peer| {
        let silent = now.since(peer.heard?);
        let wall = peer.status?.vitals.wall?;
        (silent < COPIER_SILENT).then(|| wall + silent.as_millis() as u64)
    };
    let peers = node.parts.health.peers().into_values().filter_map(told);
    peers.chain([wall_millis()]).min().unwrap_or_default()
}

async fn expire(node: &Node, state: &State, now: WallMillis) -> Result<(), String> {
    let spec: BackupSpec = state.document().backup;
    let store = store(node).await?;
    apart(move || {
        let listing = quorate_backup::listing(&*store)?;
        // Without any backup there is nothing to hold, and nothing to remove.
        if listing.backups.is_empty() {
            return Ok(Ok(()));
        }
        // A clock that is behind the newest backup is slow.
        let newest = listing.backups.iter().map(|backup| backup.ended).max().unwrap_or_default();
        let now = now.max(newest.min(wall_millis()));
        let removals = match retain(&listing, &spec, now) {
            Ok(removals) => removals,
            Err(because) => return Ok(Err(because.sentence)),
        };
        for removal in removals {
            for object in &removal.objects {
                store.remove(&object.name(listing.record.segment_bytes))?;
            }
            let objects = removal.objects.len();
            tracing::info!(objects, "removed from the archive: {}", removal.because.sentence);
        }
        Ok(Ok(()))
    })
    .await?
}
