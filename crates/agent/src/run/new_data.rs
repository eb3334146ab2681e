//! The jobs that replace a node's data: a copy, a rewind, or a restored database.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_core::human_readable::bytes;
use quorate_core::progress::Estimate;
use quorate_core::{NodeId, Term, TimelineId};
use quorate_link::clock;
use quorate_postgres::{Mode, WriterSizes};
use tokio::sync::mpsc;

use crate::database::Database;
use crate::features::backup::seed::Seed;
use crate::features::follow;
use crate::node::Node;
use crate::run::perform::{Message, Outcome, as_standby, connect_copies, failed};

/// Copies the data directory: from the archive if that can serve, and otherwise from the writer.
pub(crate) async fn clone(
    node: &Node,
    database: &Database,
    source: (NodeId, Term),
    messages: &mpsc::Sender<Message>,
) -> Outcome {
    connect_copies(node, database, source);
    if Box::pin(from_archive(node, database, messages.clone())).await {
        database.relays.copy.set_target(None);
        return Outcome::Done;
    }
    let outcome = Box::pin(from_source(node, database, source, messages)).await;
    if matches!(outcome, Outcome::Done) {
        node.backups.has_seeded.store(false, Ordering::Relaxed);
    }
    outcome
}

/// Returns whether the node has its data now. Never twice in a row, because the reason for another
/// copy may be that the writer rejected the archive's.
async fn from_archive(node: &Node, database: &Database, messages: mpsc::Sender<Message>) -> bool {
    let state = node.parts.consensus.state();
    if state.document().archive.to.is_none() || !state.lead.leads() {
        return false;
    }
    let copy = async {
        if node.backups.has_seeded.load(Ordering::Relaxed) {
            return Err("this node's last attempt used the archive".to_owned());
        }
        let report = move |text| drop(messages.try_send(Message::Progress(text)));
        let seed = Seed::plan(node, database, Arc::new(report)).await?;
        tracing::info!(backup = %seed.backup.id, "taking the data directory from the archive");
        let installed = seed.install(&as_standby(node, database)).await;
        node.backups.has_seeded.store(true, Ordering::Relaxed);
        installed
    };
    let copied = copy.await;
    copied
        .inspect_err(|why| tracing::info!(why, "copying from the writer, not the archive"))
        .is_ok()
}

/// Copies from the writer, or from a follower's source.
async fn from_source(
    node: &Node,
    database: &Database,
    source: (NodeId, Term),
    messages: &mpsc::Sender<Message>,
) -> Outcome {
    connect_copies(node, database, source);
    let state = node.parts.consensus.state();
    let mut report = copy_progress(messages);
    let progress = move |done: u64, total: u64| report((done, total));
    if let Some(source) = state.lead.source() {
        let settings = as_standby(node, database);
        let copied = Box::pin(follow::clone(node, database, (source, &settings), progress)).await;
        database.relays.copy.set_target(None);
        let failed = |why| Outcome::Failed { what: "copy the data directory", why };
        return copied.map_or_else(failed, |()| Outcome::Done);
    }
    tracing::info!(from = %source.0, "copying the data directory");
    let result = database.clone_from(&as_standby(node, database), progress).await;
    database.relays.copy.set_target(None);
    match result {
        Ok(()) => Outcome::Done,
        Err(e) => failed("copy the data directory", &e),
    }
}

pub(crate) async fn rewind(
    node: &Node,
    database: &Database,
    source: (NodeId, Term),
    messages: &mpsc::Sender<Message>,
) -> Outcome {
    connect_copies(node, database, source);
    if is_copy_quicker(database).await {
        return Box::pin(from_source(node, database, source, messages)).await;
    }
    if source.0 != node.parts.me {
        tracing::info!(to = %source.0, "rewinding");
    }
    // Tried without changes first: if the writer is lost by then, the data stays usable.
    let result = match try_rewind(database).await {
        Ok(()) => database.rewind(&as_standby(node, database), copy_progress(messages)).await,
        Err(e) => Err(e),
    };
    database.relays.copy.set_target(None);
    match result {
        Ok(()) => Outcome::Done,
        Err(e) if matches!(e.retry(), quorate_postgres::Retry::Never) => {
            match database.directory.spoil() {
                Ok(()) => Outcome::Spoilt { why: e.to_string() },
                Err(e) => failed("mark the data directory as unusable", &e),
            }
        }
        Err(e) => failed("rewind", &e),
    }
}

pub(crate) async fn install(database: &Database, timeline: TimelineId) -> Outcome {
    match database.directory.install(timeline).await {
        Ok(()) => Outcome::Done,
        Err(e) => failed("install the restored data", &e),
    }
}

/// Reports the bytes that a job has copied, of all its bytes.
fn copy_progress(messages: &mpsc::Sender<Message>) -> impl FnMut((u64, u64)) + use<> {
    let (messages, mut estimate) = (messages.clone(), Estimate::default());
    move |bytes| {
        if let Some(text) = estimate.text("copied", bytes, clock::now()) {
            let _ = messages.try_send(Message::Progress(text));
        }
    }
}

/// If the writer does not answer, the rewind meets the same error and reports it.
async fn is_copy_quicker(database: &Database) -> bool {
    let writer = quorate_postgres::copy_dir(&database.options);
    let sizes = quorate_postgres::copy_is_quicker(&database.options, &writer).await;
    let Ok(Some(WriterSizes { wal, data })) = sizes else { return false };
    let (wal, data) = (bytes(wal), bytes(data));
    tracing::info!(
        "a copy of the writer's {data} is quicker than a rewind, which moves {wal} of WAL"
    );
    true
}

async fn try_rewind(database: &Database) -> Result<(), quorate_postgres::Error> {
    database.stop(Mode::Fast).await?;
    let writer = quorate_postgres::copy_dir(&database.options);
    quorate_postgres::try_rewind(&database.options, &writer).await
}
