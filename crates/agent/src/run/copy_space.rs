//! Keeps a copy of the database from filling the disk. [`quorate_core::copy_space`] decides.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::because::list;
use quorate_core::copy_space::{self, OldData, Probe, Space, Step, spare_bytes};
use quorate_core::finding::Finding;
use quorate_core::human_readable::bytes;
use quorate_core::node::Data;
use quorate_core::state::{Change, Source};
use quorate_core::{Because, Moment, NodeId, Term};
use quorate_link::clock;
use quorate_postgres::transfer::{Held, OnDamage, free_for_copy};
use quorate_postgres::{Error, copy_dir};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::damaged_source::known_on_writer;
use super::messages::{Handles, Message, Outcome, failed};
use crate::database::Database;
use crate::node::Node;
use crate::shared::causes::describe;
use crate::shared::limits::{
    COPY_MEASURE_PAUSES, COPY_NEED_LASTS, COPY_PROOF_WAIT, DISK_LOOK_FAST,
};

/// Runs a copy once it has space, and again if it runs out of space.
pub(super) async fn within_space<F: Future<Output = Outcome>>(
    handles: &Handles,
    database: &Database,
    source: (NodeId, Term),
    copy: impl Fn() -> F,
) -> Outcome {
    let mut room = Room { handles, database, source, reached: None, reported: false };
    loop {
        if let Err(error) = Box::pin(room.make()).await {
            return failed("make space for a copy", &error);
        }
        tokio::select! {
            outcome = Box::pin(copy()) => return outcome,
            () = runs_out(&handles.node, database) => {}
        }
        tracing::warn!("the copy has stopped before it fills the disk");
        match database.transfers.hold().await.interrupted_copy().await {
            Ok(bytes) => room.reached = Some((bytes, clock::now())),
            Err(error) => return failed("measure the unfinished copy", &error),
        }
    }
}

/// The disk that lacks space for a copy through the copy relay.
pub(crate) async fn shortage(node: &Node, database: &Database, at_least: u64) -> Option<Space> {
    let state = node.parts.consensus.state();
    let spec = state.document().disk.clone();
    let writer = copy_dir(&database.options);
    let has_writer = state.lead.source().is_none_or(|it| matches!(it, Source::Cluster(_)));
    let writer = has_writer.then_some(writer.as_path());
    let disks = match database.transfers.space(writer, at_least, spec.clone()).await {
        Ok(disks) => disks,
        // The copy reports that error itself, or takes another way.
        Err(error) => {
            tracing::debug!(error = describe(&error), "the size of the copy is unknown");
            database.transfers.space(None, at_least, spec).await.ok()?
        }
    };
    copy_space::shortage(disks)
}

/// Returns when a running copy has taken half of the space that it was to leave free.
async fn runs_out(node: &Node, database: &Database) {
    let spec = node.parts.consensus.state().document().disk.clone();
    loop {
        sleep(DISK_LOOK_FAST).await;
        let options = Arc::clone(&database.options);
        if let Ok(Ok(disk)) = spawn_blocking(move || free_for_copy(&options)).await
            && disk.total > 0
            && disk.free < spare_bytes(&spec, disk.total) / 2
        {
            return;
        }
    }
}

/// The search of one job for space.
struct Room<'a> {
    handles: &'a Handles,
    database: &'a Database,
    source: (NodeId, Term),
    /// The bytes with which an attempt has run out of space, and when.
    reached: Option<(u64, Moment)>,
    /// Whether the job reports that it waits.
    reported: bool,
}

impl Room<'_> {
    /// Returns when the copy fits.
    async fn make(&mut self) -> Result<(), Error> {
        let Self { handles, database, source, .. } = *self;
        // Before the proof: a job that is cancelled meanwhile deletes nothing, and a start waits for a
        // deletion that has begun.
        let held = database.transfers.hold().await;
        database.relays.copy.set_target(Some(handles.hooks.copy_target(source)));
        loop {
            let began = clock::now();
            let reached = self.reached.filter(|(_, at)| began.since(*at) < COPY_NEED_LASTS);
            let at_least = reached.map_or(0, |(bytes, _)| bytes);
            let Some(space) = shortage(&handles.node, database, at_least).await else {
                self.report(None).await;
                return Ok(());
            };
            let pause = clock::now().since(began) * COPY_MEASURE_PAUSES;
            database.directory.before_copy().await?;
            match self.decide(&space).await {
                Step::DeleteOld(holders) => self.delete(&held, &space, &list(&holders)).await?,
                Step::Wait(finding) => {
                    held.discard_copy().await?;
                    self.report(Some(finding)).await;
                    sleep(pause).await;
                }
            }
        }
    }

    /// Decides about a stopped server's data. The standbys get some time to flush the probe.
    async fn decide(&self, space: &Space) -> Step {
        let Self { handles: Handles { node, .. }, database, source: (_, term), .. } = *self;
        let old = match database.directory.data() {
            Data::Missing | Data::Spoilt | Data::Replaced => OldData::GivenUp,
            Data::Ready | Data::Incomplete | Data::Mute | Data::OtherVersion | Data::Refused(_) => {
                OldData::Usable
            }
        };
        let end = match node.parts.consensus.state().lead.leads() {
            true => database.transfers.write_record(&copy_dir(&database.options)).await.ok(),
            false => None,
        };
        let probe = end.map(|end| Probe { term, end });
        let mut waited = Duration::ZERO;
        loop {
            let step = node.with_view(|view| copy_space::decide(view, space, old, probe));
            if matches!(step, Step::DeleteOld(_)) || waited >= COPY_PROOF_WAIT {
                return step;
            }
            sleep(DISK_LOOK_FAST).await;
            waited += DISK_LOOK_FAST;
        }
    }

    async fn delete(&mut self, held: &Held, space: &Space, holders: &str) -> Result<(), Error> {
        // The old data may have the last good versions of these pages.
        let damaged = known_on_writer(&self.handles.node);
        if !damaged.is_empty() && self.database.damage.on_damage() == OnDamage::Stop {
            self.report(None).await;
            return Err(Error::DamagedSource(damaged));
        }
        let node = Arc::clone(&self.handles.node);
        let leads = node.parts.consensus.state().lead.leads();
        let text = format!(
            "{} deletes {} of old data, because a copy does not fit beside it. Every commit is on {}",
            node.parts.me,
            bytes(space.old),
            if leads { holders } else { "the cluster's source" }
        );
        let because = Because::new("disk-09", text);
        tracing::warn!(rule = because.rule, "{}", because.sentence);
        // First: from now on the node reports no WAL in an election, also after a crash.
        self.database.directory.spoil()?;
        held.delete_data().await?;
        let note = Change::Note { kind: "old-data-deleted".to_owned(), because };
        tokio::spawn(async move { node.record(note).await });
        Ok(())
    }

    async fn report(&mut self, finding: Option<Finding>) {
        let was_reported = std::mem::replace(&mut self.reported, finding.is_some());
        let progress = match (&finding, was_reported) {
            (None, false) => return,
            (None, true) => "has disk space now",
            (Some(_), true) => "waits for disk space",
            (Some(finding), false) => {
                tracing::warn!("{}", finding.text());
                "waits for disk space"
            }
        };
        let messages = &self.handles.messages;
        let _ = messages.send(Message::Progress(progress.to_owned())).await;
        let _ = messages.send(Message::LacksSpace(finding.map(Box::new))).await;
    }
}
