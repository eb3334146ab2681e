//! Proves on each standby that it could go on archiving after a failover.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::backup::{Location, location};
use quorate_core::{Moment, observed};
use quorate_link::clock;
use tokio::time::timeout;

use super::{Archive, Backups, Place, apart, lock, replaced, writable};
use crate::shared::background::Task;

/// How often the node looks whether a proof is due, and repeats one that failed.
const LOOK: Duration = Duration::from_secs(2);
/// How long a proof holds for a directory.
const DIRECTORY_EVERY: Duration = Duration::from_secs(30);
/// How long it holds for a bucket, whose requests cost money.
const BUCKET_EVERY: Duration = Duration::from_secs(300);
/// How long a failure must last. If the archive itself is away, the writer says so by then.
const FAILURE_MIN: Duration = Duration::from_secs(8);
/// When silence counts as a failure.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// Most characters of the error, which travels in heartbeats.
const ERROR_CHARS_MAX: usize = 300;

/// Runs until the process ends.
pub(super) async fn run(backups: Arc<Backups>, archive: Arc<Archive>) {
    let mut proved: Option<(Place, Moment)> = None;
    let mut failing_since = None;
    loop {
        quorate_tasks::tick(LOOK).await;
        // Without a writer, the last result holds for the election.
        let Some(is_comparable) = another_node_archives(&archive) else { continue };
        let place = writable(&archive, Duration::ZERO).await.ok().filter(|_| is_comparable);
        let holds = |place: &Place| {
            proved.as_ref().is_some_and(|(of, until)| of == place && clock::now() < *until)
        };
        let mut error = None;
        if let Some(place) = place.filter(|place| !holds(place)) {
            error = tokio::select! {
                result = prove(&backups, &archive, place.clone()) => result.err(),
                () = replaced(&archive.node, archive.id, Some(&place.to)) => continue,
            };
            let is_bucket = matches!(location(&place.to), Ok(Location::Bucket(_)));
            let every = if is_bucket { BUCKET_EVERY } else { DIRECTORY_EVERY };
            proved = error.is_none().then(|| (place, clock::now() + every));
        }
        failing_since = error.as_ref().map(|_| failing_since.unwrap_or_else(clock::now));
        let lasts = failing_since.is_some_and(|since| clock::now().since(since) >= FAILURE_MIN);
        set_error(&backups, &archive, error.filter(|_| lasts));
    }
}

/// An unfit node hands over after an election, and commits wait for that. So a node that can use one of two
/// archives stays fit, and has only a finding.
fn set_error(backups: &Backups, archive: &Archive, error: Option<String>) {
    lock(&archive.access_error).clone_from(&error);
    let errors: Option<Vec<String>> =
        backups.existing().map(|it| lock(&it.access_error).clone()).collect();
    let unfit = errors.and_then(|errors| errors.into_iter().next());
    let outcome = error.filter(|_| unfit.is_none()).map_or(Ok(()), Err);
    archive.node.background.note(Task::ArchiveAccess(archive.id), &outcome);
    backups.fitness.set_archive_error(unfit);
}

/// Whether the writer is another node, and has no trouble with the archive. `None`: none serves.
fn another_node_archives(archive: &Archive) -> Option<bool> {
    archive.node.with_view(|view| {
        let writer = observed::writer_word(view).filter(|writer| writer.serving)?;
        let archives = writer.archive(archive.id).archived.is_some_and(|it| it.error.is_none());
        Some(archives && view.state.authority.writer != Some(view.me))
    })
}

/// Finds the writer's files, and writes a test file. A call that hangs is awaited, because each
/// further one would take another thread.
async fn prove(backups: &Backups, archive: &Archive, place: Place) -> Result<(), String> {
    let me = archive.node.parts.me.to_string();
    let write = apart(move || Ok(quorate_backup::renew_probe(&*place.open()?, &me)?));
    let mut write = std::pin::pin!(write);
    loop {
        if let Ok(result) = timeout(SILENCE_MAX, &mut write).await {
            return result.map_err(|it| {
                it.of(archive.id).text.trim_end_matches('.').chars().take(ERROR_CHARS_MAX).collect()
            });
        }
        if let Some(archives) = another_node_archives(archive) {
            set_error(backups, archive, archives.then(|| "it does not answer".to_owned()));
        }
    }
}
