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
use super::{Failure, Place, apart, lock};
use crate::features::slots::record;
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
    node: &Node,
    place: &Place,
    record: ArchiveRecord,
    lineage: Lineage,
) -> Result<(Arc<dyn Store>, Admission), Failure> {
    if let Some(left) = left(node) {
        return Err(leave(node, place, left.why).await);
    }
    let opened = place.clone();
    let store = apart(move || opened.open()).await?;
    let began = wall_millis() + lease::LENGTH_MAX.as_millis() as u64;
    let mut this = Admission { record, lineage, began, seen: (None, clock::now()) };
    let mut is_first = true;
    loop {
        let survey = this.survey(node, &store).await?;
        let at = survey.head.as_ref().map(|head| head.at);
        if std::mem::take(&mut is_first) {
            this.seen = (at, clock::now());
        }
        let verdict = this.ask(node, |newcomer| newcomer.judge(&survey));
        if this.seen.0 != at {
            this.seen = (at, clock::now());
        }
        match verdict {
            Verdict::Left(why) => return Err(leave(node, place, why).await),
            Verdict::Wait(why) => node.backups.waits(why),
            Verdict::Own => {
                let (there, me) = (Arc::clone(&store), claim(node));
                let (record, timeline) = (this.record.clone(), this.lineage.timeline);
                let claim = move || quorate_backup::claim_timeline(&*there, &record, timeline, &me);
                if apart(claim).await? {
                    return Ok((store, this));
                }
                let why = format!("another writer has reserved timeline {timeline}");
                return Err(leave(node, place, why).await);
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
        node: &Node,
        store: &Arc<dyn Store>,
        head: Option<&Head>,
    ) -> Result<Option<String>, Failure> {
        let lives = head.and_then(|head| self.ask(node, |newcomer| newcomer.lives(head)));
        if lives.is_some() || self.seen.0.is_some() {
            return Ok(lives);
        }
        // An original of version 0.2.0 has no head: only its next WAL shows it.
        let survey = self.survey(node, store).await?;
        Ok(self.ask(node, |newcomer| newcomer.outran(&survey)))
    }

    async fn survey(&self, node: &Node, store: &Arc<dyn Store>) -> Result<Survey, Failure> {
        let (store, me) = (Arc::clone(store), claim(node));
        let (lineage, size) = (self.lineage.clone(), self.record.segment_bytes);
        apart(move || quorate_backup::survey(&*store, &me, &lineage, size)).await
    }

    fn ask<T>(&self, node: &Node, decide: impl FnOnce(&Newcomer<'_>) -> T) -> T {
        // The last report of a lost node stays.
        let heard = node.parts.health.peers().into_values().filter_map(|p| p.status?.backups.host);
        let hosts: BTreeSet<String> = heard.chain(host(node)).collect();
        decide(&Newcomer {
            state: &node.parts.consensus.state(),
            lineage: &self.lineage,
            hosts: &hosts,
            began: self.began,
            seen: self.seen.0,
            unchanged_ms: clock::now().since(self.seen.1).as_millis() as u64,
            now: wall_millis(),
        })
    }
}

fn claim(node: &Node) -> Claim {
    Claim { writer: node.parts.me, host: host(node), process: PROCESS.clone() }
}

/// Bans the folder for this cluster. This process remembers the ban by itself, because the
/// replicated state accepts it only when all members can read it.
pub(super) async fn leave(node: &Node, place: &Place, why: String) -> Failure {
    let left = Left { to: place.to.clone(), folder: place.cluster.clone(), why };
    node.backups.left.send_replace(Some(left.clone()));
    let failure = left.sentence().into();
    if node.parts.consensus.state().archive.left.as_ref() != Some(&left) {
        record(node, Change::Archive { change: ArchiveChange::Leave { left } }).await;
    }
    failure
}

/// The ban on the folder that the cluster would use now, as far as this node has one.
pub(super) fn left(node: &Node) -> Option<Left> {
    let state = &node.parts.consensus.state();
    let bans = [state.archive.left.clone(), node.backups.left.borrow().clone()];
    bans.into_iter().flatten().find(|left| left.applies(state))
}

/// Fails if the cluster's folder holds another copy's history.
pub(super) fn check_own(node: &Node) -> Result<(), String> {
    let reported = node.with_view(|view| observed::writer_word(view)?.folder.clone());
    let reported = reported.filter(|folder| folder.left).and_then(|folder| folder.conflict);
    left(node).map(|left| left.sentence()).or(reported).map_or(Ok(()), Err)
}

/// The cluster's archive, once the writer archives there with the same keys. Every change of the
/// archive must begin here, or follow a successful [`flush`](super::flush).
///
/// # Errors
/// Why the archive must not be changed, or why the writer did not get there within `wait`.
pub(super) async fn writable(node: &Node, wait: Duration) -> Result<Place, String> {
    let deadline = clock::now() + wait;
    loop {
        let place = Place::of(node)?;
        let word = node.with_view(|view| observed::writer_word(view).cloned()).unwrap_or_default();
        let is_opened = match &word.folder {
            Some(folder) => folder.opened == Some(place.fingerprint()),
            // A writer of version 0.2.0.
            None => word.archived.as_ref().is_some_and(|archived| archived.end.0 > 0),
        };
        if left(node).is_none() && is_opened {
            return Ok(place);
        }
        // The writer's report may be about the former folder for a moment.
        if left(node).is_some() || clock::now() >= deadline {
            check_own(node)?;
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
pub(crate) fn folder_status(node: &Node, term: Term) -> Option<FolderStatus> {
    let left = left(node);
    let archiving = lock(&node.backups.archiving);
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
