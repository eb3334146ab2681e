//! Takes a backup of the local server: on request, by schedule, in a new folder, with new keys,
//! after the cluster has taken the lead, or after the archive lost WAL that older backups need.
//!
//! A backup counts only with its record. The record is written last, when the archive has all WAL
//! that the backup needs.

use std::sync::Arc;
use std::time::Duration;

use quorate_backup::limits::OUTAGE_MAX;
use quorate_backup::{CopyOptions, FullFolders, Patience, Retry, Store, periodic_listing};
use quorate_core::authority::Inheritance;
use quorate_core::backup::{
    ArchiveId, BackupId, BackupRecord, BackupSpec, Coverage, Gap, INCREMENTAL_SINCE, Kind, Listing,
    Restorable, archive_for_backup, choose_parent, has_other_keys, restorable, restorable_backups,
};
use quorate_core::human_readable::{bytes, seconds};
use quorate_core::state::{Change, State};
use quorate_core::{Because, Lsn, Moment, NodeId, Term, observed};
use quorate_link::clock;
use quorate_postgres::{ROLE, checkpoint_end};
use quorate_replication::{RelayOptions, RelaySocket};
use tokio::time::{sleep, timeout};

use super::coverage::is_closed;
use super::{
    Archive, Backups, Failure, Progress, Step, apart, check_own, chosen, copier, lock, own_listing,
    replaced, store, writable,
};
use crate::database::Database;
use crate::node::{Node, wall_millis};
use crate::shared::background::Task;
use crate::shared::limits::{
    BACKUP_CHECKPOINT_WAIT, BACKUP_FOLDER_WAIT, BACKUP_LOOK, BACKUP_RETRY, BACKUP_WAL_LOOK,
    BACKUP_WAL_WAIT,
};
use crate::wal::feed::Copy;

const NEW_KEYS: &str = "archive.encrypt_to has changed since the newest full backup";
const NEW_LEAD: &str = "this cluster has taken the lead, and no backup leads to its present WAL";

/// A backup that can be restored.
struct Taken {
    record: BackupRecord,
    /// Why the backup is full, on a server that can take incremental ones.
    why_full: Option<String>,
}

/// Begins a backup of this node's database. An incremental one becomes a full one where it must.
///
/// # Errors
/// One sentence about why the backup cannot begin now.
pub fn begin(backups: &Arc<Backups>, wanted: Kind) -> Result<Progress, String> {
    let node = &backups.node;
    let me = node.parts.me;
    let database = node.parts.database.clone();
    let database =
        database.ok_or_else(|| format!("{me} is a witness: it has no data directory"))?;
    let archive = Arc::clone(backups.for_backup());
    archive.place()?;
    check_own(&archive)?;
    if let Some((other, copying)) = copier(node) {
        return Err(format!("{other} is taking backup {}: wait until it ends", copying.backup));
    }
    let backup = BackupId::at(wall_millis() / 1000);
    let begun = Progress {
        backup,
        node: me,
        step: Step::Checkpoint,
        done: 0,
        total: 0,
        failure: None,
        omitted: None,
        waiting: None,
    };
    {
        let mut taken = lock(&backups.taken);
        // The reports that nodes exchange are a moment old.
        if let Some(taken) = taken.as_ref().filter(|taken| !taken.step.is_last()) {
            return Err(format!("{me} is taking backup {}: wait until it ends", taken.backup));
        }
        *taken = Some(begun.clone());
    }
    node.wake.notify_one();
    quorate_tasks::spawn("backup", run_one(Arc::clone(backups), archive, database, backup, wanted));
    Ok(begun)
}

/// Takes the backup and reports the result.
async fn run_one(
    backups: Arc<Backups>,
    archive: Arc<Archive>,
    database: Arc<Database>,
    backup: BackupId,
    wanted: Kind,
) {
    let node = &backups.node;
    let began = clock::now();
    let to = archive.to();
    let taken = tokio::select! {
        taken = take(&backups, &archive, &database, backup, wanted) => taken,
        () = replaced(node, archive.id, to.as_deref()) => {
            Err("the cluster uses another archive now".to_owned())
        }
    };
    let took = seconds(clock::now().since(began));
    let me = node.parts.me;
    let text = match &taken {
        Ok(Taken { record, why_full }) => {
            let kind = match (record.parent, why_full) {
                (Some(parent), _) => format!("; the backup builds on backup {parent}"),
                (None, Some(why)) => format!(". The backup is a full one: {why}"),
                (None, None) => String::new(),
            };
            let omitted = backups.progress().and_then(|progress| progress.omitted);
            let kind = kind + &omitted.map(|it| format!(". It lacks {it}")).unwrap_or_default();
            let (size, stored) = (bytes(record.bytes), bytes(record.stored));
            let noun = archive.id.noun();
            format!("{me} took backup {backup} in {took}: {size}, {stored} in the {noun}{kind}")
        }
        Err(why) => format!("{me} could not take backup {backup}: {why}"),
    };
    match &taken {
        Ok(_) => tracing::info!("{text}"),
        Err(_) => tracing::warn!("{text}"),
    }
    let because = Because::new("backup", text);
    node.record(Change::Note { kind: "backup".to_owned(), because }).await;
    if taken.is_ok() {
        super::coverage::has_backup(&archive).await;
    }
    if taken.as_ref().is_ok_and(|taken| taken.record.parent.is_none()) {
        *lock(&backups.last_full) = Some(backup);
    }
    backups.change(|progress| progress.waiting = None);
    backups.change(|progress| match taken {
        Ok(_) => progress.step = Step::Done,
        Err(why) => (progress.step, progress.failure) = (Step::Failed, Some(why)),
    });
    node.wake.notify_one();
}

impl Backups {
    /// The archive into which a backup would go now.
    pub(super) fn for_backup(&self) -> &Arc<Archive> {
        self.archive(self.node.with_view(|view| {
            archive_for_backup(&view.state.document().archive, observed::writer_word(view))
        }))
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut Progress)) {
        if let Some(progress) = lock(&self.taken).as_mut() {
            change(progress);
        }
    }
}

/// Shows an outage of the bucket in the log and in the backup's progress.
fn patience(backups: Arc<Backups>, id: BackupId) -> Patience {
    Patience::new(OUTAGE_MAX, move |why| {
        match why {
            Some(why) => tracing::warn!(why, "the backup waits for the archive"),
            None => tracing::info!("the archive answers again: the backup continues"),
        }
        if let Some(progress) = lock(&backups.taken).as_mut().filter(|it| it.backup == id) {
            progress.waiting = why.map(str::to_owned);
        }
    })
}

async fn take(
    backups: &Arc<Backups>,
    archive: &Archive,
    database: &Database,
    id: BackupId,
    wanted: Kind,
) -> Result<Taken, String> {
    let node = &backups.node;
    let place = writable(archive, BACKUP_FOLDER_WAIT).await?;
    let state = node.parts.consensus.state();
    let spec = state.document().scheduled_backup();
    let keys = place.keys().to_vec();
    let store = patience(Arc::clone(backups), id).with(&apart(move || place.open()).await?);
    let (parent, why_full) = match wanted {
        Kind::Incremental => {
            parent(node, &store, &spec, database.options.install.major(), id).await
        }
        Kind::Full => (None, None),
    };
    checkpoint(node, database, &state).await?;
    backups.change(|progress| progress.step = Step::Copy);
    let on_progress = |done, total| {
        backups.change(|progress| (progress.done, progress.total) = (done, total));
    };
    let options = CopyOptions { max_rate_mb: spec.max_rate_mb, parent, threads: spec.threads };
    let socket = database.options.socket();
    let copied = quorate_backup::copy(
        &socket,
        ROLE,
        Arc::clone(&store),
        id,
        node.parts.me,
        options,
        on_progress,
    )
    .await;
    if let Err(quorate_backup::Error::BadPages { pages, .. }) = &copied {
        database.damage.suspect(pages.clone()).await;
    }
    let copied = copied.map_err(Failure::from)?.encrypted_to(keys);
    let tables = Box::pin(super::table_files::for_index(database)).await;
    let copied = apart(move || copied.with_index(tables)).await?;
    let (files, omitted) = Box::pin(super::tables::save(backups, &store, id)).await?;
    backups.change(|progress| progress.omitted = omitted);
    let copied = Arc::new(copied.with_files(files));
    let why_full = why_full.or(copied.why_full().map(str::to_owned));
    backups.change(|progress| progress.step = Step::Wal);
    let wait = BACKUP_WAL_WAIT + Duration::from_millis(state.document().archive.every_ms);
    let (mut reached, mut deadline) = (Lsn(0), clock::now() + wait);
    let mut ended = None;
    loop {
        check_own(archive)?;
        let to = copied.to();
        let (why, pause) = match archived_up_to(node, archive.id) {
            Ok(end) if end >= to => {
                // A failed attempt may have written the record, so each retry must write the same
                // one.
                let (copied, ended) = (Arc::clone(&copied), *ended.get_or_insert_with(wall_millis));
                let cluster = node.parts.consensus.state();
                let finish = move || match copied.finish_in(&cluster.authority, ended) {
                    // A short outage of the archive must not cost the whole backup.
                    Err(error) if error.retry() == Retry::Backoff => Ok(Err(error)),
                    finished => finished.map(Ok),
                };
                match apart(finish).await? {
                    Ok(record) => return Ok(Taken { record, why_full }),
                    Err(error) => (Failure::from(error).text, BACKUP_LOOK),
                }
            }
            Ok(end) => {
                if end > reached {
                    (reached, deadline) = (end, clock::now() + wait);
                }
                (format!("the archived WAL ends at {end}"), BACKUP_WAL_LOOK)
            }
            Err(why) => (why, BACKUP_WAL_LOOK),
        };
        if clock::now() > deadline {
            return Err(format!(
                "WAL up to {to} did not reach the archive in {}. Cause: {why}",
                seconds(wait)
            ));
        }
        sleep(pause).await;
    }
}

/// The backup to build on, or why there is none although the server could use one.
async fn parent(
    node: &Node,
    store: &Arc<dyn Store>,
    spec: &BackupSpec,
    major: u32,
    id: BackupId,
) -> (Option<BackupId>, Option<String>) {
    if major < INCREMENTAL_SINCE {
        return (None, None);
    }
    let (store, state) = (Arc::clone(store), node.parts.consensus.state());
    let cluster = Arc::clone(&state);
    // The first backup may begin before the writer has stored anything.
    let list = move || match store.names("backup")?.is_empty() {
        true => Ok(None),
        false => quorate_backup::own_listing(&*store, &cluster.authority).map(Some),
    };
    let listing = match apart(list).await {
        Ok(Some(listing)) => listing,
        Ok(None) => return (None, Some("the archive has no backup to build on".to_owned())),
        Err(failure) => return (None, Some(failure.text)),
    };
    match choose_parent(&listing, spec, major, id.unix_seconds() * 1000) {
        Ok(parent) if has_other_keys(&listing, parent, &state) => (None, Some(NEW_KEYS.to_owned())),
        Ok(parent) => (Some(parent.id), None),
        Err(why) => (None, Some(why)),
    }
}

/// The end of the archived WAL, as the writer reports it.
fn archived_up_to(node: &Node, id: ArchiveId) -> Result<Lsn, String> {
    let writer = node.parts.consensus.state().authority.writer;
    let status = writer.and_then(|writer| node.parts.health.peers().remove(&writer)?.status);
    let archived = status.and_then(|status| status.writer?.archive(id).archived);
    let archived = archived.ok_or("no writer is archiving WAL")?;
    match archived.error {
        Some(error) => Err(error),
        None => Ok(archived.end),
    }
}

/// Lets the writer make a checkpoint and waits until this node has replayed it: a backup begins at the last
/// one.
async fn checkpoint(node: &Node, database: &Database, state: &State) -> Result<(), String> {
    let writer = state.authority.writer.ok_or("there is no writer now: try again")?;
    if writer == node.parts.me {
        return database.admin.checkpoint().await.map_err(|e| e.to_string());
    }
    let written = timeout(BACKUP_CHECKPOINT_WAIT, checkpoint_of(node, database, (writer, state)));
    let Ok(end) = written.await else {
        tracing::info!("the writer's checkpoint takes long: the backup begins at an earlier one");
        return Ok(());
    };
    let end = end?;
    let replayed = async {
        while database.status().is_none_or(|server| server.replayed < end) {
            sleep(BACKUP_WAL_LOOK).await;
        }
    };
    if timeout(BACKUP_CHECKPOINT_WAIT, replayed).await.is_err() {
        tracing::info!(%end, "this standby has not replayed the writer's checkpoint yet: the backup \
                              begins at an earlier checkpoint");
    }
    Ok(())
}

/// Returns the end of the writer's WAL after its checkpoint.
async fn checkpoint_of(
    node: &Node,
    database: &Database,
    (writer, state): (NodeId, &State),
) -> Result<Lsn, String> {
    let options = &database.options;
    // A separate relay: clones and rewinds of this node use the other ones.
    let dir = options.relay_dir.with_file_name("relay-base");
    let owner = options.run_as.as_ref().map(|user| (user.uid, user.gid));
    let relay = RelaySocket::bind(&RelayOptions { dir: dir.clone(), owner });
    let relay = relay.map_err(|e| e.to_string())?;
    let links = node.parts.links.clone();
    relay.set_target(Some(Arc::new(Copy { writer, term: state.authority.term, links })));
    checkpoint_end(&dir).await.map_err(|e| format!("{writer} could not run a checkpoint: {e}"))
}

/// The scheduler's state between checks.
#[derive(Default)]
struct Memory {
    /// The archive that the other fields describe.
    to: Option<String>,
    folder: String,
    keys: Vec<String>,
    /// The WAL with which the cluster last took the lead.
    inherited: Option<Inheritance>,
    /// The last gap that a backup follows.
    covered: Option<Gap>,
    /// The term in which the archive was searched for a gap that an earlier writer left.
    searched: Option<Term>,
    /// When the last attempt began.
    tried: Option<Moment>,
    /// From the previous check, while checks follow each other.
    full: FullFolders,
}

/// Begins backups that are due, while this node is the one that copies. Runs until the process ends.
pub(super) async fn run(backups: Arc<Backups>) {
    let node = &backups.node;
    let mut memory = Memory::default();
    loop {
        sleep(BACKUP_LOOK).await;
        let state = node.parts.consensus.state();
        let archive = backups.for_backup();
        let to = archive.to();
        let folder = state.archive_folder().to_owned();
        let keys = state.document().archive.encrypt_to.clone();
        let inherited = state.authority.inherited;
        let is_same_archive = memory.to == to && memory.folder == folder && memory.keys == keys;
        if !is_same_archive || memory.inherited != inherited {
            memory = Memory { to: to.clone(), folder, keys, inherited, ..Memory::default() };
        }
        let is_ours = || chosen(node, &[]).is_ok_and(|(name, _)| name == node.parts.me);
        let rests = memory.tried.is_some_and(|at| clock::now().since(at) < BACKUP_RETRY);
        let is_turn = to.is_some() && !rests && copier(node).is_none() && is_ours();
        if !is_turn || writable(archive, Duration::ZERO).await.is_err() {
            node.background.rest(&Task::BackupSchedule);
            continue;
        }
        let due = tokio::select! {
            due = memory.is_due(&backups, archive, &state) => due,
            () = replaced(node, archive.id, to.as_deref()) => continue,
        };
        archive.note(Task::BackupSchedule, &due.clone().map_err(super::Failure::from));
        match due {
            Ok(None) => {}
            Ok(Some(why)) => {
                tracing::info!("a backup begins: {why}");
                memory.tried = Some(clock::now());
                if let Err(why) = begin(&backups, Kind::Incremental) {
                    tracing::info!(why, "cannot start the backup");
                }
            }
            Err(error) => tracing::debug!(error, "cannot find out whether a backup is due"),
        }
    }
}

impl Memory {
    /// Why a backup is due. Reads the archive only if the local state suggests that one is.
    async fn is_due(
        &mut self,
        backups: &Backups,
        archive: &Archive,
        state: &State,
    ) -> Result<Option<String>, String> {
        let node = &backups.node;
        let spec = state.document().scheduled_backup();
        let coverage = archive.reported().coverage;
        // After an outage, this archive gets the backups and the WAL that the other has.
        let other = Some(backups.archive(archive.id.other()).reported());
        let other = other.filter(|it| it.works(&state.document().archive));
        let other = other.and_then(|it| it.coverage).filter(|it| it.since.is_some());
        let is_coming = other.is_some_and(|it| !is_late(&spec, it.newest));
        let mut full = std::mem::take(&mut self.full);
        if !is_coming && coverage.is_some_and(|coverage| is_late(&spec, coverage.newest)) {
            // The writer's summary may not have the last backup yet.
            check_own(archive)?;
            let (store, cluster) = (store(node, archive.id).await?, node.parts.consensus.state());
            let list =
                move || Ok((periodic_listing(&*store, &cluster.authority, &mut full)?, full));
            let (listing, full) = apart(list).await?;
            let newest = restorable_backups(&listing).into_iter().rfind(has_begun);
            if is_late(&spec, newest) {
                let at = spec.at.unwrap_or_default();
                return Ok(Some(match newest {
                    Some(newest) => {
                        format!("the {at} backup is due, and the newest backup is {newest}")
                    }
                    None => "the archive has no backup yet".to_owned(),
                }));
            }
            self.full = full;
        }
        let writer = state.authority.writer;
        let status = writer.and_then(|writer| node.parts.health.peers().remove(&writer)?.status);
        let gap = status.and_then(|status| status.writer?.archive(archive.id).archived?.gap);
        let gap = gap.filter(|gap| self.covered != Some(*gap));
        let term = Some(state.authority.term);
        if gap.is_none() && self.searched == term {
            return Ok(None);
        }
        let listing = own_listing(archive, &store(node, archive.id).await?).await?;
        if state.archive.moved.is_some() && restorable_backups(&listing).is_empty() {
            return Ok(Some("the archive's new folder has no backup yet".to_owned()));
        }
        if state.authority.inherited.is_some() {
            // Until this reign's WAL arrives, the folder shows the history of an earlier lead.
            let present = state.authority.reign().map(|reign| reign.timeline);
            if present.is_none_or(|timeline| listing.wal.newest(timeline).is_none()) {
                return Ok(None);
            }
            if Coverage::of(&listing, wall_millis()).since.is_none() {
                return Ok(Some(NEW_LEAD.to_owned()));
            }
        }
        let usable = restorable_backups(&listing);
        let newest = listing.backups.iter().rfind(|b| usable.contains(&b.id) && has_begun(&b.id));
        if newest.is_some_and(|newest| has_other_keys(&listing, newest, state)) {
            return Ok(Some(NEW_KEYS.to_owned()));
        }
        let is_covered = |gap: &Gap| listing.backups.iter().any(|backup| backup.from >= gap.to);
        let open = gap.filter(|gap| !is_covered(gap) && !is_closed(&listing, *gap));
        match open.or_else(|| unrestorable(&listing)) {
            Some(_) if other.is_some() => Ok(None),
            Some(Gap { from, to }) => {
                Ok(Some(format!("you cannot restore any WAL position from {from} to {to}")))
            }
            None => {
                self.covered = gap.or(self.covered);
                self.searched = term;
                Ok(None)
            }
        }
    }
}

fn is_late(spec: &BackupSpec, newest: Option<BackupId>) -> bool {
    spec.is_due(wall_millis(), newest.filter(has_begun))
}

/// Whether a backup's name is at most an hour ahead of this node's clock. A backup named by a wrong
/// clock must not count: it would suppress all backups until its date.
fn has_begun(id: &BackupId) -> bool {
    id.unix_seconds() <= wall_millis() / 1000 + 3600
}

/// The newest WAL, if it follows a gap and no backup does.
fn unrestorable(listing: &Listing) -> Option<Gap> {
    let Restorable { spans, gaps } = restorable(listing);
    let last = spans.last()?.until;
    gaps.last().copied().filter(|gap| gap.from == last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_of_the_future_does_not_end_the_schedule() {
        let spec = BackupSpec { at: Some("00:00".to_owned()), ..BackupSpec::default() };
        let is_late = |newest| is_late(&spec, Some(BackupId::at(newest)));
        let now = wall_millis() / 1000;
        assert!(!is_late(now));
        assert!(is_late(now + 90_000));
    }
}
