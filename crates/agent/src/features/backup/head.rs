//! Keeps `head.json` current: the sign of life of the cluster that writes the archive. On the
//! way, it looks for other writers in the folder.
//!
//! This is a task of its own, so the file stays current while the archiver catches up or fails.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use quorate_backup::Store;
use quorate_core::backup::Head;
use quorate_core::limits::{HEAD_EVERY_MS, HEAD_FLUSH_MARGIN_MS};
use quorate_core::state::WallMillis;
use quorate_core::{Moment, Term};
use quorate_link::clock;
use tokio::time::timeout;

use super::folder::{Admission, leave, left};
use super::{Archive, Backups, Failure, Place, apart, flush, lock, replaced};
use crate::node::wall_millis;
use crate::shared::background::Task;
use crate::shared::limits::{ARCHIVE_LOOK, ARCHIVE_STOP_WAIT, FOLDER_LOOK};

/// The watch over one folder in one term.
struct Watch {
    place: Place,
    term: Term,
    /// Kept open, because a bucket's client holds connections.
    store: Option<Arc<dyn Store>>,
    look_due: Moment,
    head_due: Moment,
    /// [`Head::at`] of the last attempt to write.
    written: Option<WallMillis>,
    /// Another writer that the last head has shown, as a clause.
    rival: Option<String>,
}

/// Runs until the process ends.
pub(super) async fn run(archive: Arc<Archive>) {
    let mut last: Option<Watch> = None;
    loop {
        if current(&archive).is_none() {
            archive.node.background.rest(&Task::ArchiveHead(archive.id));
        }
        archive.exists().await;
        quorate_tasks::tick(ARCHIVE_LOOK).await;
        let Some((place, _, Head { term, .. })) = current(&archive) else { continue };
        let now = clock::now();
        last.take_if(|watch| !watch.place.is_same_folder(&place) || watch.term != term);
        let watch = last.get_or_insert_with(|| {
            let (store, written, rival) = (None, None, None);
            Watch {
                place: place.clone(),
                term,
                store,
                look_due: now,
                head_due: now,
                written,
                rival,
            }
        });
        if now < watch.look_due.min(watch.head_due) {
            continue;
        }
        watch.look_due = now + FOLDER_LOOK;
        let looked = tokio::select! {
            looked = watch.look(&archive) => looked,
            () = replaced(&archive.node, archive.id, Some(&place.to)) => continue,
        };
        archive.note(Task::ArchiveHead(archive.id), &looked);
        if let Err(Failure { text: error, .. }) = looked {
            tracing::debug!(error, "cannot check the archive's folder, or write head.json");
            (watch.store, watch.head_due) = (None, watch.head_due.max(watch.look_due));
        }
    }
}

impl Watch {
    async fn look(&mut self, archive: &Archive) -> Result<(), Failure> {
        let place = self.place.clone();
        let store = match self.store.clone() {
            Some(store) => store,
            None => Arc::clone(self.store.insert(apart(move || place.open()).await?)),
        };
        if clock::now() >= self.head_due {
            self.renew(archive, &store).await?;
        }
        let newest = apart(move || quorate_backup::newest_timeline(&*store)).await?;
        // A writer that has lost its term meanwhile sees its successor's timeline.
        let Some((_, _, Head { timeline: own, .. })) = self.current(archive) else { return Ok(()) };
        let later = newest.filter(|newest| *newest > own).map(|theirs| {
            format!("it has stored timeline {theirs}, and this cluster writes timeline {own}")
        });
        let mut archiving = lock(&archive.archiving);
        let Some(archiving) = archiving.as_mut() else { return Ok(()) };
        let collision = archiving.collides.then(|| format!("both write timeline {own}"));
        let shared = later.or(collision).or(self.rival.clone()).map(|why| {
            let (to, folder) = (self.place.to.trim_end_matches('/'), &self.place.cluster);
            format!(
                "another copy of this cluster has written to {to}/{folder}: {why}. Stop that copy, \
                 then run `quorate backup new-folder` in this cluster"
            )
        });
        if let Some(shared) = shared.as_ref().filter(|_| archiving.shared.is_none()) {
            tracing::warn!("{shared}");
        }
        archiving.shared = shared;
        Ok(())
    }

    /// Replaces the head, unless the present one shows that this cluster is the copy.
    async fn renew(&mut self, archive: &Archive, store: &Arc<dyn Store>) -> Result<(), Failure> {
        let there = Arc::clone(store);
        let read = move || match quorate_backup::head(&*there) {
            Err(quorate_backup::Error::Damaged { .. }) => Ok(None),
            read => read,
        };
        let theirs = apart(read).await?;
        let Some((_, admission, _)) = self.current(archive) else { return Ok(()) };
        if let Some(why) = admission.recheck(archive, store, theirs.as_ref()).await? {
            leave(archive, &self.place, why).await;
            return Ok(());
        }
        let Some((_, _, ours)) = self.current(archive) else { return Ok(()) };
        let is_rival = |head: &Head| self.written.is_some_and(|written| head.at > written);
        let rival = theirs.filter(is_rival).map(|Head { writer, timeline, .. }| {
            format!("its {writer} archives timeline {timeline}")
        });
        (self.rival, self.written) = (rival, Some(ours.at));
        let pause = match ours.complete_until {
            0 => FOLDER_LOOK,
            _ => Duration::from_millis(HEAD_EVERY_MS),
        };
        let (due, store) = (clock::now() + pause, Arc::clone(store));
        apart(move || quorate_backup::write_head(&*store, ours)).await?;
        self.head_due = due;
        Ok(())
    }

    fn current(&self, archive: &Archive) -> Option<(Place, Admission, Head)> {
        current(archive)
            .filter(|(at, _, head)| at.is_same_folder(&self.place) && head.term == self.term)
    }
}

/// Archives the latest commits and updates `head.json`, on a writer that is about to stop. A slow
/// archive delays the stop by [`ARCHIVE_STOP_WAIT`] at most.
pub async fn before_stop(backups: &Backups) {
    if backups.existing().all(|archive| current(archive).is_none()) {
        return;
    }
    let last = async {
        let Ok(end) = flush(backups).await else { return };
        for archive in backups.existing().filter(|archive| archive.has(end)) {
            let Some((place, _, head)) = current(archive) else { continue };
            let head = Head { stopped: true, ..head };
            drop(apart(move || quorate_backup::write_head(&*place.open()?, head)).await);
        }
    };
    if timeout(ARCHIVE_STOP_WAIT, last).await.is_err() {
        tracing::info!("this node stops before the archive has the latest commits");
    }
}

/// The folder that this writer archives to, and the head by this writer's own knowledge.
/// `complete_until` is 0 while the archive lacks WAL from before this term.
///
/// Only a writer with a lease has a head: without one, a successor may acknowledge commits.
fn current(archive: &Archive) -> Option<(Place, Admission, Head)> {
    let node = &archive.node;
    let term = node.serves(&node.parts.consensus.state()).filter(|_| left(archive).is_none())?;
    let (now, at) = (clock::now(), wall_millis());
    node.parts.health.lease_until().filter(|until| *until > now)?;
    let released = node.parts.aggregator.snapshot().quorum;
    let released = released.flush.filter(|_| released.term == term)?;
    let mut archiving = lock(&archive.archiving);
    let archiving = archiving.as_mut().filter(|a| a.term == term && a.stored.0 > 0)?;
    let (place, admission) = archiving.opened.clone()?;
    archiving.ends.note(released, now);
    let age = archiving.ends.age(archiving.stored, now).filter(|_| archiving.lacks_since.is_none());
    let behind = age.map_or(at, |age| age.as_millis() as u64 + HEAD_FLUSH_MARGIN_MS);
    let head = Head {
        term,
        writer: node.parts.me,
        timeline: archiving.timeline,
        end: archiving.stored,
        at,
        complete_until: at.saturating_sub(behind),
        host: host(archive),
        stopped: false,
    };
    Some((place, admission, head))
}

/// This node's [`Head::host`]. A copied virtual machine has another boot, and a copied directory
/// another inode.
pub(super) fn host(archive: &Archive) -> Option<String> {
    let read = || {
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let dir = archive.node.parts.archive_env.parent()?.metadata().ok()?;
        Some(format!("{}-{:x}-{:x}", boot.get(..8)?, dir.dev(), dir.ino()))
    };
    archive.common.host.get_or_init(read).clone()
}
