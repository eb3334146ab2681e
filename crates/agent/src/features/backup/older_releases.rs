//! Archiving beside nodes of older releases.

use quorate_core::backup::ArchiveReport;
use quorate_core::compatibility::FOLDER_FORMAT;

use crate::node::Node;

/// Whether every data node can continue after parallel uploads. One that was never heard counts as
/// able: it may be down for days, and an older release would only report a gap and take a backup.
pub(super) fn all_fill_holes(node: &Node) -> bool {
    let is_older =
        |name| node.parts.health.status_of(name).is_some_and(|s| s.format < FOLDER_FORMAT);
    !node.parts.consensus.state().data_nodes().any(is_older)
}

/// Whether a writer of release 0.2.0, which reports no folder, has begun to archive.
pub(super) fn has_opened(word: &ArchiveReport) -> bool {
    word.archived.as_ref().is_some_and(|archived| archived.end.0 > 0)
}
