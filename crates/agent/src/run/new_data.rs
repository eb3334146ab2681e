//! The jobs that replace a node's data: a copy, a rewind, or a restored database.

use std::sync::Arc;

use quorate_core::human_readable::bytes;
use quorate_core::progress::Estimate;
use quorate_core::{NodeId, Term, TimelineId};
use quorate_link::clock;
use quorate_postgres::{Mode, WriterSizes};
use tokio::sync::mpsc;

use super::messages::{Handles, Message, Outcome, failed};
use crate::database::Database;

/// Copies the data directory: from the archive if that can serve, and otherwise from the writer.
pub(super) async fn clone(
    handles: &Handles,
    database: &Database,
    source: (NodeId, Term),
) -> Outcome {
    let (hooks, messages) = (&handles.hooks, handles.messages.clone());
    database.relays.copy.set_target(Some(hooks.copy_target(source)));
    let report = move |text| drop(messages.try_send(Message::Progress(text)));
    if hooks.copy_from_archive(database, Arc::new(report)).await {
        database.relays.copy.set_target(None);
        return Outcome::Done;
    }
    let outcome = Box::pin(from_source(handles, database, source)).await;
    if matches!(outcome, Outcome::Done) {
        hooks.copied_without_archive();
    }
    outcome
}

/// Copies from the writer, or from a follower's source.
async fn from_source(handles: &Handles, database: &Database, source: (NodeId, Term)) -> Outcome {
    let Handles { node, hooks, messages } = handles;
    database.relays.copy.set_target(Some(hooks.copy_target(source)));
    let state = node.parts.consensus.state();
    let mut report = copy_progress(messages);
    let progress = move |done: u64, total: u64| report((done, total));
    if let Some(source) = state.lead.source() {
        let settings = node.standby_settings(database);
        let copied =
            hooks.copy_from_source(database, (source, &settings), Box::new(progress)).await;
        database.relays.copy.set_target(None);
        let failed = |why| Outcome::Failed { what: "copy the data directory", why };
        return copied.map_or_else(failed, |()| Outcome::Done);
    }
    tracing::info!(from = %source.0, "copying the data directory");
    let result = database.clone_from(&node.standby_settings(database), progress).await;
    database.relays.copy.set_target(None);
    match result {
        Ok(()) => Outcome::Done,
        Err(e) => failed("copy the data directory", &e),
    }
}

pub(super) async fn rewind(
    handles: &Handles,
    database: &Database,
    source: (NodeId, Term),
) -> Outcome {
    let Handles { node, hooks, messages } = handles;
    database.relays.copy.set_target(Some(hooks.copy_target(source)));
    if is_copy_quicker(database).await {
        return Box::pin(from_source(handles, database, source)).await;
    }
    if source.0 != node.parts.me {
        tracing::info!(to = %source.0, "rewinding");
    }
    // Tried without changes first: if the writer is lost by then, the data stays usable.
    let result = match try_rewind(database).await {
        Ok(()) => database.rewind(&node.standby_settings(database), copy_progress(messages)).await,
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

pub(super) async fn install(database: &Database, timeline: TimelineId) -> Outcome {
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
