//! The slots around a promotion. No failure here keeps the winner from writing: it becomes a gap.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::node::Data;
use quorate_core::slots::anchor::{Record, check_version};
use quorate_core::slots::{DiskLevel, has_stayed};
use quorate_core::state::State;
use quorate_core::{Lsn, Term, TimelineId};
use quorate_postgres::anchor::{Backlog, Session};
use quorate_postgres::{Error, Promoted};
use quorate_replication::BoxFuture;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::standby::Means;
use super::{carried_names, only_while};
use crate::database::Database;
use crate::features::slots::{Slots, lock, unjudged};
use crate::hooks::Promotion;
use crate::shared::causes::describe;

/// How long a promotion waits to read the record, and to sign it. A lost writer may have left a
/// catalog locked.
const RECORD_WAIT: Duration = Duration::from_secs(1);
/// The same, if the node has not read any record yet, so that giving up may cost the slots.
const FIRST_RECORD_WAIT: Duration = Duration::from_secs(5);
/// Attempts to copy the slots, and the pause after each. Those on a full disk do not count.
const ATTEMPTS: u32 = 30;
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);

/// A promotion's work for the slots.
pub(crate) struct Winner {
    slots: Arc<Slots>,
    database: Arc<Database>,
    term: Term,
    /// The slots to copy, each with a position that its consumer has.
    moved: BTreeMap<String, Lsn>,
    /// The slots that this node still has, because it was the last writer too.
    stayed: BTreeSet<String>,
    session: Option<Session>,
}

impl Promotion for Winner {
    fn needs_restart(&mut self) -> BoxFuture<'_, Option<(Record, TimelineId)>> {
        Box::pin(self.check_anchor())
    }

    fn promoted(self: Box<Self>, promoted: Promoted) -> BoxFuture<'static, ()> {
        Box::pin(self.begin_copies(promoted))
    }
}

impl Winner {
    pub(crate) fn new(slots: &Arc<Slots>, database: &Arc<Database>, state: &State) -> Self {
        let (mut moved, mut stayed) = (BTreeMap::new(), BTreeSet::new());
        for name in &carried_names(state) & &unjudged(state) {
            let Some(record) = state.slots.get(&name) else { continue };
            if has_stayed(&state.authority, slots.node.parts.me, record) {
                stayed.insert(name);
            } else {
                moved.insert(name, record.confirmed.unwrap_or_default());
            }
        }
        let (slots, database) = (Arc::clone(slots), Arc::clone(database));
        Self { slots, database, term: state.authority.term, moved, stayed, session: None }
    }

    /// The record whose anchor the server must get by a restart before it is promoted, and the
    /// timeline of the server's WAL.
    async fn check_anchor(&mut self) -> Option<(Record, TimelineId)> {
        if self.moved.is_empty() {
            return None;
        }
        let found = Box::pin(self.lacking_anchor()).await;
        found
            .inspect_err(|e| tracing::info!(error = describe(e), "cannot check the anchor slot"))
            .ok()?
    }

    async fn lacking_anchor(&mut self) -> Result<Option<(Record, TimelineId)>, Error> {
        let database = &self.database;
        // An older anchor serves too, if the server does not answer.
        let mut record = lock(&self.slots.anchor.found).record.clone();
        let (mut end, mut in_memory) = (None, None);
        if database.directory.data() != Data::Mute {
            // Replay may bring a newer record, or invalidate the anchor.
            end = Some(database.replay_received().await?);
            let read = async {
                let session = Session::local(&database.admin).await?;
                Ok::<_, Error>((session.facts().await?, session))
            };
            let wait = if record.is_some() { RECORD_WAIT } else { FIRST_RECORD_WAIT };
            if let Ok(Ok((facts, session))) = timeout(wait, read).await {
                in_memory = facts.anchor();
                record = facts.record.filter(|_| check_version(facts.version).is_ok());
                self.session = Some(session);
            }
        }
        let Some(record) = record else { return Ok(None) };
        let backlog = match end.zip(database.wal.segment_bytes()) {
            Some((end, size)) => Backlog::up_to(&database.options, (None, end), size).await?,
            None => Backlog::of_stopped(&database.options).await?,
        };
        let timeline = backlog.end.tli;
        let means = Means::of(database, backlog, &record, in_memory).await?;
        Ok((means.usable.is_none() && means.missing.is_empty()).then_some((record, timeline)))
    }

    /// Returns once the record is signed. Only the consumers wait for the copies of their slots.
    async fn begin_copies(mut self, promoted: Promoted) {
        let names = self.moved.keys().chain(&self.stayed);
        lock(&self.slots.anchor.found).restored =
            (self.term, names.map(|it| (it.clone(), None)).collect());
        if self.moved.is_empty() && self.stayed.is_empty() {
            return;
        }
        let limit = self.slots.node.slowness().stretch(RECORD_WAIT);
        let signed = Arc::new(Notify::new());
        let notice = Arc::clone(&signed);
        quorate_tasks::spawn("slot-copies", async move {
            let (node, term) = (Arc::clone(&self.slots.node), self.term);
            let lasts = || node.parts.consensus.state().authority.term == term;
            only_while(lasts, Box::pin(self.restore(promoted, &notice))).await;
        });
        let _ = timeout(limit, signed.notified()).await;
    }

    async fn restore(&mut self, promoted: Promoted, signed: &Notify) {
        let mut attempts = 0;
        let why = loop {
            let Err(error) = self.attempt(promoted, signed).await else { return };
            signed.notify_one();
            let is_full = self.slots.disk().is_some_and(|it| it.level == DiskLevel::Full);
            attempts += u32::from(!is_full);
            if matches!(error, Error::Anchor(_)) || attempts == ATTEMPTS || self.moved.is_empty() {
                break describe(&error);
            }
            tracing::info!(error = describe(&error), "cannot copy the slots, trying again");
            sleep(ATTEMPT_PAUSE).await;
        };
        for name in self.moved.keys().chain(&self.stayed) {
            self.finish(name, Err(why.clone()));
        }
    }

    async fn attempt(&mut self, promoted: Promoted, signed: &Notify) -> Result<(), Error> {
        let admin = &self.database.admin;
        let session = match self.session.take().filter(Session::is_open) {
            Some(session) => session,
            None => Session::local(admin).await?,
        };
        let inherited = session.inherit(&self.database.options, promoted).await?;
        signed.notify_one();
        let results = self.slots.anchor.restored(self.term);
        self.moved.retain(|name, _| results.get(name) == Some(&None));
        session.restore(admin, &inherited, &self.moved, |name, it| self.finish(name, it)).await?;
        for name in &self.stayed {
            let result = Session::catch_up(admin, &inherited, name).await;
            self.finish(name, result.map_err(|error| describe(&error)));
        }
        Ok(())
    }

    /// The first result for a slot counts.
    fn finish(&self, name: &str, result: Result<(), String>) {
        let (term, results) = &mut lock(&self.slots.anchor.found).restored;
        if let Some(entry) = results.get_mut(name).filter(|_| *term == self.term) {
            entry.get_or_insert(result);
        }
        self.slots.anchor.news.notify_one();
    }
}
