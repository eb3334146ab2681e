//! The loop that checks the disk that holds this node's WAL. On the writer, it also stops writes, and
//! cancels the statements that go on writing.

use std::sync::Arc;

use quorate_core::Because;
use quorate_core::because::list;
use quorate_core::coordinator::ClusterView;
use quorate_core::limits::SLOTS_EVERY;
use quorate_core::node::Server;
use quorate_core::slots::{DiskGuard, DiskLevel, DiskStanding, Reserve};
use quorate_core::state::Change;
use quorate_core::write_stop::{Brake, WriteStop};
use quorate_link::clock;
use quorate_postgres::WritingStatement;
use quorate_wire::sql::{Access, Options, Statement, Verb, classify, statements};
use tokio::task::{JoinHandle, spawn_blocking};

use super::{Slots, lock};
use crate::database::Database;
use crate::node::Node;
use crate::shared::background::Task;
use crate::shared::causes::describe;
use crate::shared::limits::DISK_LOOK_FAST;

/// Runs until the process ends.
pub(super) async fn run(slots: Arc<Slots>, database: Arc<Database>) {
    let node = &slots.node;
    let mut guard = DiskGuard::default();
    let mut brake = Brake::default();
    let mut cancelling: Option<JoinHandle<()>> = None;
    loop {
        let (disk, reserve) = look(&slots, &database, &mut guard).await.unzip();
        // A winner's gateway must know it before its first client.
        let is_writer = node.parts.consensus.state().authority.writer == Some(node.parts.me);
        let (stop, is_any_low) = match disk.as_ref().filter(|_| is_writer) {
            Some(own) => node.with_view(|view| (WriteStop::of(view, own), is_any_low(view))),
            None => (None, false),
        };
        let is_low = is_any_low || disk.as_ref().is_some_and(|disk| disk.level > DiskLevel::Fine);
        store(&slots, disk, stop.as_ref());
        if cancelling.as_ref().is_none_or(JoinHandle::is_finished)
            && let Some(because) = brake.see(stop.as_ref())
        {
            cancelling =
                Some(tokio::spawn(cancel(Arc::clone(node), Arc::clone(&database), because)));
        }
        keep_reserve(&database, reserve.unwrap_or(Reserve::Keep)).await;
        quorate_tasks::tick(if is_low { DISK_LOOK_FAST } else { SLOTS_EVERY }).await;
    }
}

/// `None`: there is no data directory, or it is being replaced.
async fn look(
    slots: &Slots,
    database: &Database,
    guard: &mut DiskGuard,
) -> Option<(DiskStanding, Reserve)> {
    let (symptoms, options) = (Arc::clone(&slots.symptoms), Arc::clone(&database.options));
    // In a thread of its own: a stuck disk blocks this loop only.
    let asked = spawn_blocking(move || {
        symptoms.set_inodes(quorate_postgres::inodes(&options));
        (quorate_postgres::room(&options), quorate_postgres::reserved(&options))
    });
    database.background.begin(Task::DiskSpace);
    let (disk, reserve) = asked.await.ok()?;
    let runs = matches!(database.probes.fact(), Server::Standby | Server::Writer(_));
    match disk.as_ref().err().filter(|_| runs) {
        Some(error) => database.background.fail(Task::DiskSpace, describe(error)),
        None => database.background.rest(&Task::DiskSpace),
    }
    let document = slots.node.parts.consensus.state().document();
    Some(guard.see(disk.ok()?, reserve, &document.disk, clock::now()))
}

fn is_any_low(view: &ClusterView<'_>) -> bool {
    let mut disks = view.peers.values().filter_map(|peer| peer.status.as_ref()?.disk.as_ref());
    disks.any(|disk| disk.level > DiskLevel::Fine)
}

/// Logs what has changed, and lets the next heartbeat report it at once.
fn store(slots: &Slots, disk: Option<DiskStanding>, stop: Option<&WriteStop>) {
    let mut found = lock(&slots.found);
    let level = |disk: &Option<DiskStanding>| disk.as_ref().map(|it| it.level).unwrap_or_default();
    let is_gone = |disk: &Option<DiskStanding>| disk.as_ref().is_some_and(|it| it.is_nearly_gone());
    let is_news = level(&found.disk) != level(&disk)
        || is_gone(&found.disk) != is_gone(&disk)
        || found.writes_stopped.is_some() != stop.is_some();
    let changed = disk.clone().filter(|disk| disk.level != level(&found.disk));
    let stops = stop.filter(|_| found.writes_stopped.is_none());
    let is_full = level(&disk) == DiskLevel::Full;
    found.full_since = is_full.then(|| found.full_since.unwrap_or_else(clock::now));
    found.writes_stopped = stop.map(|stop| stop.because.clone());
    found.disk = disk;
    drop(found);
    match (stops, changed) {
        (Some(WriteStop { because, .. }), _) => {
            tracing::warn!(rule = because.rule, "{}", because.sentence);
        }
        (None, Some(DiskStanding { level: DiskLevel::Fine, because, .. })) => {
            tracing::info!(rule = because.rule, "{}", because.sentence);
        }
        (None, Some(DiskStanding { because, .. })) => {
            tracing::warn!(rule = because.rule, "{}", because.sentence);
        }
        (None, None) => {}
    }
    if is_news {
        slots.node.wake.notify_one();
    }
}

async fn keep_reserve(database: &Database, becomes: Reserve) {
    let options = Arc::clone(&database.options);
    let done = match becomes {
        Reserve::Keep => return database.background.rest(&Task::ReserveFile),
        Reserve::Make(bytes) => spawn_blocking(move || {
            quorate_postgres::reserve(&options, bytes)
                .map(|()| tracing::info!(bytes, "created the reserve file on the WAL disk"))
        }),
        Reserve::Release => spawn_blocking(move || {
            quorate_postgres::release_reserve(&options)
                .map(|_| tracing::warn!("the WAL disk is full: Quorate deleted the reserve file"))
        }),
    };
    let Ok(done) = done.await else { return };
    database.background.note(Task::ReserveFile, &done.as_ref().map_err(describe));
    if let Err(e) = done {
        tracing::warn!(error = %e, "cannot change the reserve file on the WAL disk. {}", e.hint());
    }
}

async fn cancel(node: Arc<Node>, database: Arc<Database>, why: Because) {
    let chooses = |it: &WritingStatement| !it.is_whole || may_take_space(it.text.as_bytes());
    let processes = match Box::pin(database.admin.cancel_writing_statements(chooses)).await {
        Ok(processes) if processes.is_empty() => return,
        Ok(processes) => processes,
        Err(error) => {
            tracing::warn!(error = describe(&error), "cannot cancel the statements that write");
            return;
        }
    };
    let text = format!(
        "Quorate cancelled the statements that write (process {}), because {}",
        list(&processes),
        why.sentence
    );
    let because = Because::new(&why.rule, text);
    tracing::warn!(rule = because.rule, "{}", because.sentence);
    let note = Change::Note { kind: "writes-cancelled".to_owned(), because };
    // The next cancellation must not wait for a majority.
    tokio::spawn(async move { node.record(note).await });
}

/// False if the text only reads, ends a transaction, or frees space.
fn may_take_space(text: &[u8]) -> bool {
    let is_harmless = |statement: &Statement| {
        let script = classify(statement.span.of(text), &Options::default());
        let first = statement.pieces.first().map(|(_, span)| span.of(text)).unwrap_or_default();
        let frees = ["drop", "truncate"].iter().any(|it| first.eq_ignore_ascii_case(it.as_bytes()));
        let steers = matches!(
            script.first,
            Verb::Begin(_) | Verb::Set(_) | Verb::Commit { .. } | Verb::PrepareTransaction
        );
        frees || steers || script.access == Access::Read
    };
    statements(text).is_none_or(|all| !all.iter().all(is_harmless))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_commits_and_statements_that_free_space_are_not_cancelled() {
        for sql in [
            "SELECT count(*) FROM t",
            "COPY t TO STDOUT",
            "COMMIT",
            "/* full */ truncate t",
            "BEGIN; SET LOCAL lock_timeout = 0; DROP TABLE t; COMMIT",
        ] {
            assert!(!may_take_space(sql.as_bytes()), "{sql}");
        }
        for sql in [
            "INSERT INTO t SELECT * FROM u",
            "COPY t FROM STDIN",
            "SELECT load_everything()",
            "CALL load()",
            "CREATE INDEX CONCURRENTLY ON t (i)",
            "TRUNCATE t; INSERT INTO t SELECT * FROM u",
            "SELECT 'without an end",
        ] {
            assert!(may_take_space(sql.as_bytes()), "{sql}");
        }
    }
}
