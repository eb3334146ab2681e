//! The loop that manages WAL which the local server itself no longer needs. [`Keeper`] decides how
//! much stays for copies that are away, and the loop checks how much waits to be archived.
//!
//! The loop also connects a delayed copy to the writer, for WAL that the copy lacks ([`Way`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::authority::Phase;
use quorate_core::limits::{LOG_KEPT_AHEAD, LOG_KEPT_SHARE, LOG_KEPT_SHORT, SLOTS_EVERY};
use quorate_core::node::Server as ServerFact;
use quorate_core::slots::{CopyEnd, DiskLevel, KeepView, Keeper, LogBounds};
use quorate_core::state::{Change, State};
use quorate_core::status::Doing;
use quorate_core::{NodeId, TimelineId, observed};
use quorate_link::clock;

use super::Slots;
use crate::database::Database;
use crate::features::slots::delayed_copy::Way;
use crate::node::Node;
use crate::shared::limits::ARCHIVE_EVERY;

const MEGABYTE: u64 = 1024 * 1024;

/// Runs until the process ends.
pub(crate) async fn run(slots: Arc<Slots>) {
    let Some(database) = slots.node.parts.database.clone() else { return };
    let mut keeper = Keeper::new(u64::from(database.config.kept_log()) * MEGABYTE);
    let mut released = false;
    let mut archive_seen = None;
    let mut written = None;
    let mut way = Way::default();
    let mut version = None;
    loop {
        tokio::time::sleep(SLOTS_EVERY).await;
        let writes = match database.probes.fact() {
            ServerFact::Writer(timeline) => Some(timeline),
            ServerFact::Standby => None,
            ServerFact::Down | ServerFact::Starting | ServerFact::Hung => continue,
        };
        if std::mem::replace(&mut written, writes) != writes {
            archive_seen = None;
        }
        let authority = &slots.node.parts.consensus.state().authority;
        // Positions in one major version's WAL mean nothing in the other's.
        if authority.is_switching_version() && authority.phase != Phase::Serving {
            continue;
        }
        if std::mem::replace(&mut version, authority.version) != authority.version {
            keeper = Keeper::new(u64::from(database.config.kept_log()) * MEGABYTE);
        }
        way.lead(&slots, &database);
        if std::mem::take(&mut released) {
            // The server has its new settings by now, so that a checkpoint removes WAL.
            let database = Arc::clone(&database);
            tokio::spawn(async move { database.admin.checkpoint().await });
        }
        released = keep(&slots, &database, &mut keeper).await;
        let now = clock::now();
        if archive_seen.is_none_or(|at| now.since(at) >= ARCHIVE_EVERY) {
            archive_seen = Some(now);
            match database.admin.archive().await {
                Ok(archive) => {
                    database.probes.set_archive(archive);
                    if let (Some(_), Some(timeline)) = (archive, writes) {
                        archive_skipped(&database, timeline).await;
                    }
                }
                Err(e) => tracing::debug!(error = %e, "cannot check WAL archiving"),
            }
        }
    }
}

/// Archives the history files of skipped timelines: without them, a restore from the archive ends
/// before these timelines.
async fn archive_skipped(database: &Database, timeline: TimelineId) {
    let options = Arc::clone(&database.options);
    let asked = move || quorate_postgres::archive_skipped(&options, timeline);
    match tokio::task::spawn_blocking(asked).await {
        Ok(Ok(0)) | Err(_) => {}
        Ok(Ok(files)) => tracing::info!(files, "archiving history files of unused timelines"),
        Ok(Err(e)) => {
            tracing::warn!(error = %e, "cannot archive the history files of unused timelines yet");
        }
    }
}

/// Keeps as much WAL as copies need. Returns whether that is less than before, so that a checkpoint
/// can remove WAL.
async fn keep(slots: &Slots, database: &Arc<Database>, keeper: &mut Keeper) -> bool {
    let node = &slots.node;
    let (Some(server), Some(disk)) = (database.status(), slots.disk()) else { return false };
    let state = node.parts.consensus.state();
    let (bounds, given_up) = keeper.see(&KeepView {
        end: server.flushed,
        copies: &copies(slots, &state),
        streaming: &streaming(node),
        archive: archived(node, &state),
        disk: &disk,
        spec: &state.document().disk,
    });
    let shared = Arc::clone(database);
    // Vacuum can invalidate an anchor at any moment, and a new one needs the same WAL.
    let for_slots = slots.anchor.needs_wal_from().filter(|_| disk.level != DiskLevel::Full);
    let margin = if bounds.checkpoint.is_some() { LOG_KEPT_SHORT } else { LOG_KEPT_AHEAD };
    let for_slots =
        for_slots.map(|from| server.flushed.bytes_since(from).next_multiple_of(margin) + margin);
    // Its WAL only saves a copy, so it stays only while there is room.
    let budget = state.document().disk.keep_bytes.unwrap_or(disk.disk.total / LOG_KEPT_SHARE);
    let for_bookmark = (database.bookmarked_wal())
        .map(|from| server.flushed.bytes_since(from).next_multiple_of(margin) + margin)
        .filter(|bytes| bounds.checkpoint.is_none() && *bytes <= budget);
    let keep = bounds.keep.max(for_slots.max(for_bookmark).unwrap_or(0));
    let megabytes = u32::try_from(keep / MEGABYTE).unwrap_or(u32::MAX);
    let short = bounds.checkpoint.is_some() && megabytes < database.config.kept_log();
    let document = state.document();
    let replay_rate = node.replay_report().and_then(|report| report.lasting_rate);
    // In a thread of its own: a stuck disk blocks this loop only.
    let _ = tokio::task::spawn_blocking(move || {
        shared.config.keep_log(megabytes);
        shared.config.bound_crash_replay(&document, replay_rate);
        shared.config.change_settings(|settings| {
            spare(&mut settings.parameters, &document.postgresql, &bounds, disk.level);
        });
    })
    .await;
    let released = !given_up.is_empty() || short;
    for (_, because) in given_up {
        if node.serves(&state).is_none() {
            tracing::info!(rule = because.rule, "{}", because.sentence);
            continue;
        }
        tracing::warn!(rule = because.rule, "{}", because.sentence);
        node.record(Change::Note { kind: "log-given-up".to_owned(), because }).await;
    }
    released
}

/// Settings that replace the document's while the disk is short: the server writes little WAL, and
/// recycles it soon. Vacuum pauses: it would write much, and finds nothing new while writes are
/// stopped.
fn spare(
    parameters: &mut BTreeMap<String, String>,
    document: &BTreeMap<String, String>,
    bounds: &LogBounds,
    level: DiskLevel,
) {
    let checkpoint = bounds.checkpoint.map(|bytes| format!("{}MB", bytes / MEGABYTE));
    let vacuum = (level == DiskLevel::Full).then(|| "off".to_owned());
    for (name, value) in [("max_wal_size", checkpoint), ("autovacuum", vacuum)] {
        let this = |(other, _): &(&String, &String)| other.eq_ignore_ascii_case(name);
        parameters.retain(|other, value| !this(&(other, value)));
        match value {
            Some(value) => drop(parameters.insert(name.to_owned(), value)),
            None => {
                let chosen = document.iter().filter(this);
                parameters.extend(chosen.map(|(name, value)| (name.clone(), value.clone())));
            }
        }
    }
}

/// Where the WAL of every other copy ends.
fn copies(slots: &Slots, state: &State) -> BTreeMap<NodeId, CopyEnd> {
    let end = |of: NodeId| {
        let status = slots.node.parts.health.status_of(of)?;
        if status.doing == Doing::Cloning {
            return Some(CopyEnd::Copied);
        }
        let flushed = status.server?.flushed;
        (flushed.0 > 0).then_some(CopyEnd::At(flushed))
    };
    let others = state.data_nodes().filter(|of| *of != slots.node.parts.me);
    let followers = state.lead.partners().filter(|_| state.lead.leads()).map(|follower| {
        let remote = slots.following.remote_status(follower).map(|(remote, _)| remote);
        let remote = remote.filter(|it| it.system_id.is_none_or(|id| Some(id) == state.system_id));
        let needs = remote.and_then(|it| it.needs);
        (follower.standby_name(), needs.map_or(CopyEnd::Unheard, CopyEnd::At))
    });
    others.map(|of| (of, end(of).unwrap_or(CopyEnd::Unheard))).chain(followers).collect()
}

/// The other nodes that receive WAL now.
fn streaming(node: &Node) -> BTreeSet<NodeId> {
    node.with_view(|view| {
        let streams = |of: &NodeId| {
            let status = observed::word(view, *of).filter(|_| observed::is_heard(view, *of));
            status.is_some_and(|status| status.doing == Doing::Following)
        };
        view.state.data_nodes().filter(streams).collect()
    })
}

/// How far the archive is, as the writer reports; `None` while the cluster has none. Of two archives the
/// one that is ahead counts, because the other can get the WAL from it.
fn archived(node: &Node, state: &State) -> Option<CopyEnd> {
    let writer = state.authority.writer;
    let report =
        writer.and_then(|writer| node.parts.health.peers().remove(&writer)?.status?.writer);
    // A writer that has not reached an archive yet does not know.
    let end = |id| Some(report.as_ref()?.archive(id).archived?.end).filter(|end| end.0 > 0);
    let furthest = state.document().archive.ids().map(end).max().filter(|_| state.lead.leads())?;
    Some(furthest.map_or(CopyEnd::Unheard, CopyEnd::At))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_spare_a_short_disk_and_return_to_the_documents_afterwards() {
        let map = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        let document = map(&[("Max_WAL_Size", "8GB"), ("work_mem", "8MB")]);
        let mut now = document.clone();
        let short = LogBounds { keep: 0, checkpoint: Some(32 * MEGABYTE) };
        spare(&mut now, &document, &short, DiskLevel::Full);
        let spared = [("autovacuum", "off"), ("max_wal_size", "32MB"), ("work_mem", "8MB")];
        assert_eq!(now, map(&spared));
        let plenty = LogBounds { keep: 0, checkpoint: None };
        spare(&mut now, &document, &plenty, DiskLevel::Fine);
        assert_eq!(now, document);
    }
}
