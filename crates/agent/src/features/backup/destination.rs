//! This node's state for one of the cluster's two archives.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};

use quorate_backup::SharedWal;
use quorate_core::backup::{ArchiveId, ArchiveReport, Archived, Coverage};
use quorate_core::state::Left;
use quorate_core::{Term, observed};
use quorate_link::clock;
use quorate_replication::Quorum;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::archive::Archiving;
use super::folder::folder_status;
use super::{Failure, Place, apart, lock};
use crate::node::Node;
use crate::shared::background::Task;
use crate::shared::limits::{ARCHIVE_ANSWER_WAIT, ARCHIVE_ASKS_MAX};

/// One archive. Each has its own tasks, so that neither waits for the other.
pub(super) struct Archive {
    pub(super) id: ArchiveId,
    pub(super) node: Arc<Node>,
    pub(super) archiving: Mutex<Option<Archiving>>,
    /// Wakes the archiver when a caller waits for all WAL to be stored.
    pub(super) hurry: Notify,
    /// Shared by all requests of operators that read the archive now.
    asks: Arc<()>,
    /// The summary of the archive that this node last read as the writer.
    pub(super) coverage: Mutex<Option<Coverage>>,
    /// Set to have that summary read again.
    pub(super) relist: AtomicBool,
    /// Why this node could not go on archiving after a failover.
    pub(super) access_error: Mutex<Option<String>>,
    pub(super) common: Arc<Common>,
}

/// What both archives share.
#[derive(Default)]
pub(super) struct Common {
    /// The ban on a folder that this node has found as the writer.
    pub(super) left: watch::Sender<Option<Left>>,
    /// See [`super::head::host`].
    pub(super) host: OnceLock<Option<String>>,
    /// That of the last term in which this node has written to two archives.
    wal: Mutex<Option<(Term, Arc<SharedWal>)>>,
}

impl Archive {
    pub(super) fn new(id: ArchiveId, node: &Arc<Node>, common: &Arc<Common>) -> Arc<Self> {
        Arc::new(Self {
            id,
            node: Arc::clone(node),
            archiving: Mutex::default(),
            hurry: Notify::default(),
            asks: Arc::default(),
            coverage: Mutex::default(),
            relist: AtomicBool::default(),
            access_error: Mutex::default(),
            common: Arc::clone(common),
        })
    }

    /// Where the cluster document puts it now.
    pub(super) fn place(&self) -> Result<Place, String> {
        Place::of(&self.node, self.id)
    }

    /// The value of its setting `to`.
    pub(super) fn to(&self) -> Option<String> {
        self.node.parts.consensus.state().document().archive.place(self.id).cloned()
    }

    /// Returns once the cluster has this archive.
    pub(super) async fn exists(&self) {
        self.node.state_is(|state| state.document().archive.place(self.id).is_some()).await;
    }

    /// The writer's last report on it.
    pub(super) fn reported(&self) -> ArchiveReport {
        let report =
            self.node.with_view(|view| Some(observed::writer_word(view)?.archive(self.id)));
        report.unwrap_or_default()
    }

    /// What the writer of a term shares between its archivers; `None` while it has only one.
    pub(super) fn shared_wal(&self, term: Term) -> Option<Arc<SharedWal>> {
        let has_two = self.node.parts.consensus.state().document().archive.second.to.is_some();
        let mut wal = lock(&self.common.wal);
        wal.take_if(|(of, _)| *of != term || !has_two);
        has_two.then(|| Arc::clone(&wal.get_or_insert_with(|| (term, Arc::default())).1))
    }

    /// This writer's own report on it. `released` is the WAL that satisfies the commit rule.
    pub(super) fn report(&self, term: Term, released: Quorum) -> ArchiveReport {
        ArchiveReport {
            archived: self.archived(term, released),
            coverage: self.coverage(),
            folder: folder_status(self, term),
        }
    }

    fn archived(&self, term: Term, released: Quorum) -> Option<Archived> {
        let mut archiving = lock(&self.archiving);
        let archiving = archiving.as_mut().filter(|archiving| archiving.term == term)?;
        let now = clock::now();
        if let Some(end) = released.flush.filter(|_| released.term == term) {
            archiving.ends.note(end, now);
        }
        let waits = archiving.ends.behind(archiving.stored, now).time;
        let waits = archiving.lacks_since.map_or(waits, |since| now.since(since));
        Some(Archived {
            timeline: archiving.timeline,
            end: archiving.stored,
            since_ms: waits.as_millis() as u64,
            error: archiving.error.clone(),
            gap: archiving.gap,
            is_gap_open: archiving.is_gap_open,
            read_error: archiving.read_error.clone(),
        })
    }

    /// The summary of the archive that this node last read as the writer.
    pub(super) fn coverage(&self) -> Option<Coverage> {
        *lock(&self.coverage)
    }

    /// Notes the outcome of a task that uses the archive. An archive that is away or unreadable has a
    /// finding of its own.
    pub(super) fn note<T>(&self, task: Task, outcome: &Result<T, Failure>) {
        let archived = self.reported().archived;
        let is_explained = archived.is_some_and(|it| it.error.is_some() || it.read_error.is_some());
        match outcome {
            Err(failure) if !is_explained => self.node.background.fail(task, &failure.text),
            Ok(_) | Err(_) => self.node.background.rest(&task),
        }
    }

    /// Runs an operator's request that reads the archive. Fails if the archive does not answer.
    pub(super) async fn asked<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, quorate_backup::Error> + Send + 'static,
    ) -> Result<T, String> {
        let (me, noun) = (self.node.parts.me, self.id.noun());
        let silent = || {
            format!(
                "the {noun} does not answer on {me}: check {me}'s mount or network, then try again"
            )
        };
        let ask = Arc::clone(&self.asks);
        // One more is the node's own.
        if Arc::strong_count(&ask) > ARCHIVE_ASKS_MAX + 1 {
            return Err(silent());
        }
        let work = move || {
            let done = work();
            drop(ask);
            done
        };
        match timeout(ARCHIVE_ANSWER_WAIT, apart(work)).await {
            Ok(done) => done.map_err(|failure| failure.of(self.id).text),
            Err(_) => Err(silent()),
        }
    }
}
