//! Keeps a copy of a cluster out of its original's folder, and reports other writers there.
//!
//! [`Newcomer`] decides. Only the writer asks it; other nodes wait for the writer's report before
//! they change the archive.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use quorate_backup::{Claim, Store};
use quorate_core::authority::lease;
use quorate_core::backup::{ArchiveRecord, FolderStatus, Head, Lineage, Newcomer, Survey, Verdict};
use quorate_core::state::{ArchiveChange, Change, Left, WallMillis};
use quorate_core::{Moment, Term, observed};
use quorate_link::clock;
use tokio::time::sleep;

use super::head::host;
use super::{Backups, Failure, Place, apart, lock};
use crate::node::{Node, wall_millis};
use crate::shared::limits::{ARCHIVE_LOOK, FOLDER_WAIT_LOOK};

/// [`Claim::process`].
static PROCESS: LazyLock<String> =
    LazyLock::new(|| format!("{:016x}", RandomState::new().build_hasher().finish()));

/// A writer that examines its folder, or has begun to archive there.
#[derive(Debug, Clone)]
pub(super) struct Admission {
    record: ArchiveRecord,
    lineage: Lineage,
    began: WallMillis,
    /// [`Head::at`] at the last look, and since when it has had that value.
    seen: (Option<WallMillis>, Moment),
}

/// Returns once this writer may archive its timeline, and has reserved that in the folder.
///
/// # Errors
/// Why it may not, or why the folder cannot be read.
pub(super) async fn admit(
    backups: &Backups,
    place: &Place,
    record: ArchiveRecord,
    lineage: Lineage,
) -> Result<(Arc<dyn Store>, Admission), Failure> {
    if let Some(left) = left(backups) {
        return Err(leave(backups, place, left.why).await);
    }
    let opened = place.clone();
    let store = apart(move || opened.open()).await?;
    let began = wall_millis() + lease::LENGTH_MAX.as_millis() as u64;
    let mut this = Admission { record, lineage, began, seen: (None, clock::now()) };
    let mut is_first = true;
    loop {
        let survey = this.survey(backups, &store).await?;
        let at = survey.head.as_ref().map(|head| head.at);
        if std::mem::take(&mut is_first) {
            this.seen = (at, clock::now());
        }
        let verdict = this.ask(backups, |newcomer| newcomer.judge(&survey));
        if this.seen.0 != at {
            this.seen = (at, clock::now());
        }
        match verdict {
            Verdict::Left(why) => return Err(leave(backups, place, why).await),
            Verdict::Wait(why) => backups.waits(why),
            Verdict::Own => {
                let (there, me) = (Arc::clone(&store), claim(backups));
                let (record, timeline) = (this.record.clone(), this.lineage.timeline);
                let claim = move || quorate_backup::claim_timeline(&*there, &record, timeline, &me);
                if apart(claim).await? {
                    return Ok((store, this));
                }
                let why = format!("another writer has reserved timeline {timeline}");
                return Err(leave(backups, place, why).await);
            }
        }
        sleep(FOLDER_WAIT_LOOK).await;
    }
}

impl Admission {
    /// The evidence, if the original has shown itself since this writer was admitted. `head` is the
    /// folder's head now.
    pub(super) async fn recheck(
        &self,
        backups: &Backups,
        store: &Arc<dyn Store>,
        head: Option<&Head>,
    ) -> Result<Option<String>, Failure> {
        let lives = head.and_then(|head| self.ask(backups, |newcomer| newcomer.lives(head)));
        if lives.is_some() || self.seen.0.is_some() {
            return Ok(lives);
        }
        // An original of version 0.2.0 has no head: only its next WAL shows it.
        let survey = self.survey(backups, store).await?;
        Ok(self.ask(backups, |newcomer| newcomer.outran(&survey)))
    }

    async fn survey(&self, backups: &Backups, store: &Arc<dyn Store>) -> Result<Survey, Failure> {
        let (store, me) = (Arc::clone(store), claim(backups));
        let (lineage, size) = (self.lineage.clone(), self.record.segment_bytes);
        apart(move || quorate_backup::survey(&*store, &me, &lineage, size)).await
    }

    fn ask<T>(&self, backups: &Backups, decide: impl FnOnce(&Newcomer<'_>) -> T) -> T {
        // The last report of a lost node stays.
        let heard =
            backups.node.parts.health.peers().into_values().filter_map(|p| p.status?.backups.host);
        let hosts: BTreeSet<String> = heard.chain(host(backups)).collect();
        decide(&Newcomer {
            state: &backups.node.parts.consensus.state(),
            lineage: &self.lineage,
            hosts: &hosts,
            began: self.began,
            seen: self.seen.0,
            unchanged_ms: clock::now().since(self.seen.1).as_millis() as u64,
            now: wall_millis(),
        })
    }
}

fn claim(backups: &Backups) -> Claim {
    Claim { writer: backups.node.parts.me, host: host(backups), process: PROCESS.clone() }
}

/// Bans the folder for this cluster. This process remembers the ban by itself, because the
/// replicated state accepts it only when all members can read it.
pub(super) async fn leave(backups: &Backups, place: &Place, why: String) -> Failure {
    let left = Left { to: place.to.clone(), folder: place.cluster.clone(), why };
    backups.left.send_replace(Some(left.clone()));
    let failure = left.sentence().into();
    if backups.node.parts.consensus.state().archive.left.as_ref() != Some(&left) {
        backups.node.record(Change::Archive { change: ArchiveChange::Leave { left } }).await;
    }
    failure
}

/// The ban on the folder that the cluster would use now, as far as this node has one.
pub(super) fn left(backups: &Backups) -> Option<Left> {
    let remembered = backups.left.borrow().clone();
    ban(&backups.node, remembered)
}

/// The same, given the ban that this process remembers.
pub(super) fn ban(node: &Node, remembered: Option<Left>) -> Option<Left> {
    let state = &node.parts.consensus.state();
    let bans = [state.archive.left.clone(), remembered];
    bans.into_iter().flatten().find(|left| left.applies(state))
}

/// Fails if the cluster's folder holds another copy's history.
pub(super) fn check_own(backups: &Backups) -> Result<(), String> {
    let reported = backups.node.with_view(|view| observed::writer_word(view)?.folder.clone());
    let reported = reported.filter(|folder| folder.left).and_then(|folder| folder.conflict);
    left(backups).map(|left| left.sentence()).or(reported).map_or(Ok(()), Err)
}

/// The cluster's archive, once the writer archives there with the same keys. Every change of the
/// archive must begin here, or follow a successful [`flush`](super::flush).
///
/// # Errors
/// Why the archive must not be changed, or why the writer did not get there within `wait`.
pub(super) async fn writable(backups: &Backups, wait: Duration) -> Result<Place, String> {
    let deadline = clock::now() + wait;
    loop {
        let place = Place::of(&backups.node)?;
        let word =
            backups.node.with_view(|view| observed::writer_word(view).cloned()).unwrap_or_default();
        let is_opened = match &word.folder {
            Some(folder) => folder.opened == Some(place.fingerprint()),
            None => super::older_releases::has_opened(&word),
        };
        if left(backups).is_none() && is_opened {
            return Ok(place);
        }
        // The writer's report may be about the former folder for a moment.
        if left(backups).is_some() || clock::now() >= deadline {
            check_own(backups)?;
            let why = word.archived.and_then(|archived| archived.error);
            return Err(why.map_or_else(
                || "no writer archives WAL now: try again".to_owned(),
                |why| format!("the writer does not archive WAL now: {why}"),
            ));
        }
        sleep(ARCHIVE_LOOK).await;
    }
}

/// This writer's report on its folder; `None` without an archive.
pub(crate) fn folder_status(backups: &Backups, term: Term) -> Option<FolderStatus> {
    let left = left(backups);
    let archiving = lock(&backups.archiving);
    let archiving = archiving.as_ref().filter(|archiving| archiving.term == term)?;
    Some(match left {
        Some(left) => FolderStatus { opened: None, conflict: Some(left.sentence()), left: true },
        None => FolderStatus {
            opened: archiving.opened.as_ref().map(|(place, _)| place.fingerprint()),
            conflict: archiving.shared.clone(),
            left: false,
        },
    })
}
