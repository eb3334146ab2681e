//! Archives the writer's WAL, takes backups, and removes expired ones.
//!
//! | where | what |
//! |---|---|
//! | the writer's node | [`archive`]: stores WAL; [`folder`]: keeps copies of the cluster apart; [`head`]: shows that the cluster lives; [`expire`]: removes backups and WAL; [`coverage`]: summarizes the archive |
//! | the node that [`choose_node`] names | [`take`]: copies its database; [`damage`]: remembers damaged pages |
//! | the node with most free space | [`drill`]: restores the archive, and checks the result |
//!
//! The archive may be slow, full or unreachable for any time. Blocking calls run in threads of
//! their own, so no commit, election or switchover waits for the archive.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use archive::Archiving;
use folder::{check_own, writable};
use quorate_api::backups::{BackupLine, BackupsReport, Progress, Step};
use quorate_backup::{Catalog, Store, StoreError};
use quorate_core::backup::{
    Archived, BackupFacts, BackupId, Copying, Coverage, Gap, Kept, Listing, Object, Standing,
    choose_node, restorable, restorable_backups,
};
use quorate_core::state::{Left, State};
use quorate_core::status::NodeStatus;
use quorate_core::{Because, Moment, NodeId, Term, observed};
use quorate_link::clock;
use quorate_replication::Quorum;
use store::{Place, own_listing, replaced, store};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::features::fitness::Checks;
use crate::node::Node;
use crate::shared::background::Task;
use crate::shared::limits::{
    ARCHIVE_ANSWER_WAIT, ARCHIVE_ASKS_MAX, ARCHIVE_BEGIN_WAIT, ARCHIVE_FLUSH_WAIT, COPIER_SILENT,
    CYCLE,
};

mod archive;
mod coverage;
mod document;
mod drill;
mod expire;
mod folder;
mod head;
mod marks;
mod older_releases;
mod replace;
pub mod restore;
pub mod resume;
pub(crate) mod seed;
mod standby_access;
mod store;
pub mod table_files;
mod tables;
mod take;

pub use archive::flush;
pub(crate) use coverage::standing;
pub use drill::{RestoreDrill, clear_drill};
pub use expire::expire_for_operator;
pub(crate) use folder::folder_status;
pub use head::before_stop;
pub use marks::NewPoint;
pub use marks::{canary, restore_point};
pub use replace::check_restored;
pub use store::{end_probe, probe};
pub use tables::{QuorumTables, TablePage, check_tables};
pub use take::begin;

/// The state of this node's archiving and backups.
pub struct Backups {
    node: Arc<Node>,
    fitness: Arc<Checks>,
    archiving: Mutex<Option<Archiving>>,
    /// Wakes the archiver when a caller waits for all WAL to be stored.
    hurry: Notify,
    /// The backup that is being taken here, or the last one.
    taken: Mutex<Option<Progress>>,
    /// The last full backup that was taken here.
    last_full: Mutex<Option<BackupId>>,
    /// Shared by all requests of operators that read the archive now.
    asks: Arc<()>,
    /// The summary of the archive that this node last read as the writer.
    coverage: Mutex<Option<Coverage>>,
    /// Set to have that summary read again.
    relist: AtomicBool,
    /// The ban on a folder that this node has found as the writer.
    left: tokio::sync::watch::Sender<Option<Left>>,
    /// Whether the last attempt to get a data directory used the archive.
    has_seeded: AtomicBool,
    /// See [`head::host`].
    host: OnceLock<Option<String>>,
    /// The source of quorum tables, once this node has opened its store.
    pub tables: OnceLock<Box<dyn QuorumTables>>,
}

impl Backups {
    pub(crate) fn new(node: &Arc<Node>, fitness: &Arc<Checks>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            fitness: Arc::clone(fitness),
            archiving: Mutex::default(),
            hurry: Notify::default(),
            taken: Mutex::default(),
            last_full: Mutex::default(),
            asks: Arc::default(),
            coverage: Mutex::default(),
            relist: AtomicBool::default(),
            left: tokio::sync::watch::Sender::default(),
            has_seeded: AtomicBool::default(),
            host: OnceLock::default(),
            tables: OnceLock::default(),
        })
    }

    /// This writer's progress in archiving; `None` without an archive to write to. `released` is
    /// the WAL that satisfies the commit rule.
    pub fn archived(&self, term: Term, released: Quorum) -> Option<Archived> {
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

    /// Notes the outcome of a task that uses the archive. An archive that is away or unreadable has a
    /// finding of its own.
    fn note<T>(&self, task: Task, outcome: &Result<T, Failure>) {
        let is_explained = self.node.with_view(|view| {
            let archived = observed::writer_word(view).and_then(|it| it.archived.as_ref());
            archived.is_some_and(|it| it.error.is_some() || it.read_error.is_some())
        });
        match outcome {
            Err(failure) if !is_explained => self.node.background.fail(task, &failure.text),
            Ok(_) | Err(_) => self.node.background.rest(&task),
        }
    }

    /// The summary of the archive that this node last read as the writer.
    pub fn coverage(&self) -> Option<Coverage> {
        *lock(&self.coverage)
    }

    /// The backup that is being taken here.
    pub fn copying(&self) -> Option<Copying> {
        let taken = lock(&self.taken);
        let taken = taken.as_ref().filter(|taken| !taken.step.is_last())?;
        Some(Copying { backup: taken.backup, done: taken.done, total: taken.total })
    }

    /// The backup that is being taken here, or the last one since this process began.
    pub fn progress(&self) -> Option<Progress> {
        lock(&self.taken).clone()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code that can panic runs under these locks.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// FNV-1a: a hash that is the same in every build.
fn fingerprint(bytes: impl IntoIterator<Item = u8>) -> u32 {
    let step = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    bytes.into_iter().fold(0x811c_9dc5, step)
}

/// Runs until the process ends.
pub async fn run(backups: Arc<Backups>) {
    let Some(database) = backups.node.parts.database.clone() else { return };
    quorate_tasks::spawn("archiver", archive::run(Arc::clone(&backups), Arc::clone(&database)));
    quorate_tasks::spawn("archive-head", head::run(Arc::clone(&backups)));
    quorate_tasks::spawn("archive-document", document::run(Arc::clone(&backups)));
    quorate_tasks::spawn("archive-expiry", expire::run(Arc::clone(&backups)));
    quorate_tasks::spawn("archive-coverage", coverage::run(Arc::clone(&backups)));
    quorate_tasks::spawn("archive-access", standby_access::run(Arc::clone(&backups)));
    take::run(backups).await;
}

/// Why the archive could not be used.
#[derive(Debug)]
pub(crate) struct Failure {
    /// The failure, its cause and a remedy.
    text: String,
    /// The cause without object names: equal as long as the reason is the same.
    cause: String,
    /// Whether another writer has stored a file under the same name.
    is_conflict: bool,
}

impl From<quorate_backup::Error> for Failure {
    fn from(error: quorate_backup::Error) -> Self {
        let mut text = error.to_string();
        let mut cause = String::new();
        let mut source = std::error::Error::source(&error);
        while let Some(inner) = source {
            cause += &format!(": {inner}");
            source = inner.source();
        }
        cause += &format!(". {}", error.hint());
        text += &cause;
        let is_conflict =
            matches!(error, quorate_backup::Error::Store(StoreError::Conflict { .. }));
        Self { text, cause, is_conflict }
    }
}

impl From<String> for Failure {
    fn from(text: String) -> Self {
        Self { cause: text.clone(), text, is_conflict: false }
    }
}

impl From<Failure> for String {
    fn from(failure: Failure) -> Self {
        failure.text
    }
}

/// Runs work that may block as long as the archive does.
pub(crate) async fn apart<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, quorate_backup::Error> + Send + 'static,
) -> Result<T, Failure> {
    quorate_backup::apart(work).await.map_err(Failure::from)
}

/// Runs an operator's request that reads the archive. Fails if the archive does not answer.
async fn asked<T: Send + 'static>(
    backups: &Backups,
    work: impl FnOnce() -> Result<T, quorate_backup::Error> + Send + 'static,
) -> Result<T, String> {
    let me = backups.node.parts.me;
    let silent = || {
        format!(
            "the archive does not answer on {me}: check {me}'s mount or network, then try again"
        )
    };
    let ask = Arc::clone(&backups.asks);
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
        Ok(done) => Ok(done?),
        Err(_) => Err(silent()),
    }
}

/// This node's report on its part in the backups.
pub(crate) fn facts(backups: &Backups, state: &State) -> BackupFacts {
    let has_archive = state.documents.back().is_some_and(|v| v.document.archive.to.is_some());
    let failed = backups.progress().filter(|progress| progress.step == Step::Failed);
    let damage = backups.node.parts.database.as_ref().map(|database| database.damage.report());
    BackupFacts {
        host: head::host(backups).filter(|_| has_archive),
        failed: failed.map(|progress| progress.backup),
        last_full: *lock(&backups.last_full),
        damaged: damage.unwrap_or_default().wrong_checksums(),
    }
}

/// The node that should take the next backup, other than those to `avoid`.
///
/// # Errors
/// The reason why no node can take a backup.
pub fn chosen(node: &Node, avoid: &[NodeId]) -> Result<(NodeId, Because), Because> {
    node.with_view(|view| choose_node(view, &view.state.document().backup, avoid))
}

/// The node that is taking a backup, by the latest reports.
pub fn copier(node: &Node) -> Option<(NodeId, Copying)> {
    let now = clock::now();
    // The last report of a lost node stays.
    let is_there = |heard: Option<Moment>| heard.is_some_and(|at| now.since(at) < COPIER_SILENT);
    let peers = node.parts.health.peers().into_iter();
    let peers = peers.filter(|(_, peer)| !peer.gone && is_there(peer.heard));
    peers.filter_map(|(name, peer)| Some((name, peer.status?.copying?))).next()
}

/// The archive's backups, and the moments that can be restored.
///
/// # Errors
/// One sentence about why the archive cannot be read.
pub async fn report(backups: &Backups) -> Result<BackupsReport, String> {
    let node = &backups.node;
    let report = match read_report(backups).await {
        Err(_) if is_beginning(node) => {
            let began = clock::now();
            while is_beginning(node) && clock::now().since(began) < ARCHIVE_BEGIN_WAIT {
                tokio::time::sleep(CYCLE).await;
            }
            read_report(backups).await.map_err(|error| match is_beginning(node) {
                true => format!("no writer has opened the archive yet: try again. Cause: {error}"),
                false => error,
            })?
        }
        read => read?,
    };
    let (writer, word, standing) = of_writer(node);
    Ok(BackupsReport {
        writer,
        archived: word.and_then(|word| word.writer?.archived),
        copies: copier(node).map(|(name, _)| name),
        drill: standing.and_then(|standing| standing.drill),
        ..report
    })
}

/// Runs an operator's request that reads the archive's contents, in a thread of its own.
///
/// # Errors
/// One sentence about why the archive cannot be read.
pub async fn with_catalog<T: Send + 'static>(
    backups: &Backups,
    work: impl FnOnce(&dyn Store, &Catalog) -> T + Send + 'static,
) -> Result<T, String> {
    let (place, state) = (Place::of(&backups.node)?, backups.node.parts.consensus.state());
    check_own(backups)?;
    let read = move || {
        let store = place.open()?;
        let catalog = quorate_backup::catalog(&*store)?.of_cluster(&*store, &state.authority)?;
        Ok(work(&*store, &catalog))
    };
    asked(backups, read).await
}

async fn read_report(backups: &Backups) -> Result<BackupsReport, String> {
    let (place, state) = (Place::of(&backups.node)?, backups.node.parts.consensus.state());
    check_own(backups)?;
    asked(backups, move || {
        let store = place.open()?;
        let catalog = quorate_backup::catalog(&*store)?.of_cluster(&*store, &state.authority)?;
        archive_report(&*store, &catalog)
    })
    .await
}

/// Whether no writer has read the archive or failed to, as right after `archive.to` is set.
fn is_beginning(node: &Node) -> bool {
    let is_unchecked = |it: Standing| {
        let has_failed = |archived: Archived| archived.error.or(archived.read_error).is_some();
        it.coverage.is_none() && !it.archived.is_some_and(has_failed)
    };
    let (_, _, standing) = of_writer(node);
    standing.is_some_and(is_unchecked)
}

/// The writer, its last status, and the state of the backups, as `quorate status` shows them.
fn of_writer(node: &Node) -> (Option<NodeId>, Option<NodeStatus>, Option<Standing>) {
    let is_led = node.parts.consensus.status().leader.is_some();
    node.with_view(|view| {
        let (state, writer) = (view.state, observed::writer(view, is_led));
        let member = writer.filter(|writer| state.nodes.contains_key(writer));
        let status = member.and_then(|writer| observed::word(view, writer));
        let word = writer.and_then(|_| observed::writer_word(view));
        (writer, status, standing(state, word).filter(|_| state.lead.leads()))
    })
}

/// What an archive tells without its cluster. Blocks for as long as the store does.
///
/// # Errors
/// The store's.
pub fn archive_report(
    store: &dyn Store,
    catalog: &Catalog,
) -> Result<BackupsReport, quorate_backup::Error> {
    let mut restorable = restorable(&catalog.listing);
    let (listed, end) = (catalog.listing.wal.end(&catalog.listing.lineage), catalog.end());
    // The archive has lost its last WAL.
    restorable.gaps.extend(listed.filter(|from| *from < end).map(|from| Gap { from, to: end }));
    Ok(BackupsReport {
        archive: store.place(""),
        writer: None,
        archived: None,
        restorable,
        backups: lines(&catalog.listing),
        copies: None,
        drill: None,
        points: catalog.points.clone(),
        histories: catalog.histories(store)?,
        complete_until: catalog.complete.map(|all| all.until.millis()).filter(|at| *at > 0),
    })
}

/// Keeps a backup for longer than others, or no longer.
///
/// # Errors
/// One sentence about the failure.
pub async fn keep(backups: &Backups, id: BackupId, kept: Option<Kept>) -> Result<(), String> {
    let place = writable(backups, ARCHIVE_FLUSH_WAIT).await?;
    let kept = kept.map(|kept| serde_json::to_vec_pretty(&kept)).transpose();
    let kept = kept.map_err(|e| e.to_string())?;
    let is_there = asked(backups, move || {
        let store = place.open()?;
        let there = has_record(&*store, id)?;
        // These names do not depend on the size of a segment.
        let name = Object::Kept(id).name(1 << 20);
        match kept.filter(|_| there) {
            Some(kept) => store.replace(&name, &kept)?,
            None => store.remove(&name)?,
        }
        Ok(there)
    })
    .await?;
    match is_there {
        true => Ok(()),
        false => Err(format!("the archive has no backup {id}: see `quorate backup list`")),
    }
}

/// Whether the archive has the backup's record.
fn has_record(store: &dyn Store, id: BackupId) -> Result<bool, quorate_backup::Error> {
    let record = Object::Record(id).name(1 << 20);
    Ok(store.list(&format!("backup/{id}"))?.iter().any(|found| found.name == record))
}

fn lines(listing: &Listing) -> Vec<BackupLine> {
    let whole = restorable_backups(listing);
    let newest = listing.wal.newest(listing.lineage.timeline).unwrap_or_default();
    let mut next = newest;
    let mut lines = Vec::new();
    for record in listing.backups.iter().rev() {
        lines.push(BackupLine {
            wal: next.bytes_since(record.to),
            restorable: whole.contains(&record.id),
            kept: listing.kept.get(&record.id).cloned(),
            record: record.clone(),
        });
        next = record.to;
    }
    lines
}
