//! Keeps the cluster document in the archive, for a cluster that is made from the archive alone.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::limits::DOCUMENTS_MAX;
use tokio::time::sleep;

use super::{Archive, Place, apart, lock, replaced, writable};
use crate::shared::background::Task;
use crate::shared::limits::{ARCHIVE_LOOK, ARCHIVE_RETRY};

/// Runs until the process ends. The writer's node alone stores, once it archives WAL there.
pub(super) async fn run(archive: Arc<Archive>) {
    let node = &archive.node;
    let mut stored: Option<(Place, u64)> = None;
    let mut logged = String::new();
    let mut has_failed = false;
    loop {
        if !std::mem::take(&mut has_failed) {
            node.background.rest(&Task::ArchiveDocument(archive.id));
        }
        archive.exists().await;
        quorate_tasks::tick(ARCHIVE_LOOK).await;
        let state = node.parts.consensus.state();
        let (Some(_), Some(version)) = (node.serves(&state), state.documents.back()) else {
            continue;
        };
        let Ok(place) = writable(&archive, Duration::ZERO).await else { continue };
        let wanted = Some((place.clone(), version.version));
        if stored == wanted {
            continue;
        }
        let (to, version) = (place.to.clone(), version.clone());
        let store =
            move || quorate_backup::store_document(&*place.open()?, &version, DOCUMENTS_MAX);
        let result = tokio::select! {
            result = apart(store) => result,
            () = replaced(node, archive.id, Some(&to)) => continue,
        };
        archive.note(Task::ArchiveDocument(archive.id), &result);
        has_failed = result.is_err();
        let Err(failure) = result else {
            (stored, logged) = (wanted, String::new());
            continue;
        };
        // The archiver reports an archive that is away.
        let archives = lock(&archive.archiving).as_ref().is_some_and(|a| a.error.is_none());
        if archives && std::mem::replace(&mut logged, failure.cause.clone()) != failure.cause {
            tracing::warn!(
                error = failure.text,
                "cannot archive the cluster document, trying again"
            );
        }
        sleep(ARCHIVE_RETRY).await;
        has_failed &= archive.to().is_some();
    }
}
