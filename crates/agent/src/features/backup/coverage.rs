//! Keeps a summary of the archive's listing, which the writer's heartbeats carry to all nodes.

use std::sync::Arc;

use quorate_backup::{FullFolders, periodic_listing};
use quorate_core::backup::{Coverage, Gap, Standing};
use quorate_core::drill::LastRestore;
use quorate_core::state::{Left, State};
use quorate_core::status::WriterStatus;
use quorate_core::{Moment, Term, observed};
use quorate_link::clock;
use tokio::time::sleep;

use super::folder::left;
use super::{Backups, Place, apart, lock, replaced};
use crate::node::{Node, wall_millis};
use crate::shared::limits::{ARCHIVE_RETRY, COVERAGE_EVERY, COVERAGE_LOOK, COVERAGE_WAIT, CYCLE};

/// The facts that a summary depends on. The archive is read again when one of them changes.
#[derive(Debug, PartialEq, Eq)]
struct Basis {
    place: Place,
    term: Term,
    /// The number of the newest event about a backup or a removal.
    event: Option<u64>,
    gap: Option<Gap>,
    /// Whether the archive has WAL of this term. Until then, its listing follows an earlier history.
    has_term: bool,
}

/// Runs until the process ends.
pub(super) async fn run(backups: Arc<Backups>) {
    let node = &backups.node;
    let mut last: Option<(Basis, Moment)> = None;
    let mut full = FullFolders::default();
    loop {
        quorate_tasks::tick(COVERAGE_LOOK).await;
        let basis = basis(&backups);
        let is_same = |old: &Basis| basis.as_ref().is_some_and(|new| new.place == old.place);
        if !last.as_ref().is_some_and(|(old, _)| is_same(old)) {
            (last, *lock(&backups.coverage)) = (None, None);
        }
        let Some(basis) = basis else {
            node.state_is(|state| state.document().archive.to.is_some()).await;
            continue;
        };
        let is_fresh =
            |(old, at): &(Basis, Moment)| *old == basis && clock::now().since(*at) < COVERAGE_EVERY;
        if last.as_ref().is_some_and(is_fresh) {
            continue;
        }
        let (place, state) = (basis.place.clone(), node.parts.consensus.state());
        // Retention removes WAL from folders that were full, so any change forgets them.
        let is_periodic = last.as_ref().is_some_and(|(old, _)| *old == basis);
        let mut known = if is_periodic { full.clone() } else { FullFolders::default() };
        let summarize = move || {
            let listing = periodic_listing(&*place.open()?, &state.authority, &mut known)?;
            Ok((Coverage::of(&listing, wall_millis()), known))
        };
        let read = tokio::select! {
            read = apart(summarize) => read,
            () = replaced(node, Some(&basis.place.to)) => continue,
        };
        // After a failure, the coverage is unknown. The archiver reports the cause.
        *lock(&backups.coverage) = read.as_ref().ok().map(|(coverage, _)| *coverage);
        last = read.is_ok().then(|| (basis, clock::now()));
        full = read.map(|(_, known)| known).unwrap_or_default();
        if last.is_none() {
            sleep(ARCHIVE_RETRY).await;
        }
    }
}

/// Waits until all nodes know that the archive has a backup, which a restore drill asks first.
pub(super) async fn has_backup(node: &Node) {
    let is_known =
        || node.with_view(|view| observed::writer_word(view)?.coverage?.newest).is_some();
    if is_known() {
        return;
    }
    let began = clock::now();
    while !is_known() && clock::now().since(began) < COVERAGE_WAIT {
        sleep(CYCLE).await;
    }
    // Other nodes get the same report within a heartbeat.
    sleep(COVERAGE_LOOK).await;
}

/// `None` unless this node is the writer, and has reached the archive.
fn basis(backups: &Backups) -> Option<Basis> {
    let node = &backups.node;
    let state = node.parts.consensus.state();
    let term = node.serves(&state).filter(|_| left(backups).is_none())?;
    let (stored, gap) = lock(&backups.archiving).as_ref().map(|a| (a.stored, a.gap))?;
    let has_term = Some(stored) > state.authority.reign()?.fork;
    let event = state.events.iter().rfind(|e| matches!(e.kind.as_str(), "backup" | "expired"));
    let (place, event) = (Place::of(node).ok()?, event.map(|e| e.seq));
    (stored.0 > 0).then_some(Basis { place, term, event, gap, has_term })
}

/// The state of the cluster's backups; `None` if it has no archive.
pub(crate) fn standing(state: &State, writer: Option<&WriterStatus>) -> Option<Standing> {
    state.documents.back()?.document.archive.to.as_ref()?;
    let reported = writer.and_then(|writer| writer.folder.clone()).filter(|folder| folder.left);
    let recorded = state.archive.left.as_ref().filter(|left| left.applies(state));
    Some(Standing {
        folder: Some(state.archive_folder().to_owned()),
        left: recorded.map(Left::sentence).or_else(|| reported?.conflict),
        coverage: writer.and_then(|writer| writer.coverage),
        archived: writer.and_then(|writer| writer.archived.clone()),
        drill: LastRestore::of(state.valid_drills()),
    })
}
