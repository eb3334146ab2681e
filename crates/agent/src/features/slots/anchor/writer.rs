//! When the record is saved, and how long the guard stays.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::compatibility::ANCHOR_FORMAT;
use quorate_core::document::Timing;
use quorate_core::slots::DiskLevel;
use quorate_core::state::State;
use quorate_core::{Lsn, Moment};
use quorate_link::clock;
use quorate_postgres::Error;
use quorate_postgres::anchor::{SavePlan, Saved, Session};
use tokio::time::timeout;

use super::{EVERY, carried_names, reach_writer};
use crate::database::Database;
use crate::features::slots::{lock, unjudged};
use crate::node::Node;
use crate::shared::causes::describe;

/// The longest pause between two records while nobody writes. It doubles up to this.
const QUIET_PAUSE_MAX: Duration = Duration::from_secs(3600);
/// The guard stays this long for a follower, whose anchors the writer does not know.
const GUARD_FOR_FOLLOWER: Duration = Duration::from_secs(10);
/// How long the guard waits for a standby. Vacuum may invalidate a later one's anchor.
const GUARD_MAX: Duration = Duration::from_secs(60);
/// Advancing reads all WAL since the oldest transaction began, so it rests this many times as long.
const ADVANCE_REST: u32 = 4;
/// How long a switchover waits for a last save.
const LAST_SAVE_WAIT: Duration = Duration::from_secs(3);

/// What one save leaves for the next.
#[derive(Debug, Default)]
pub(super) struct Saver {
    /// When the anchor moved last, and how long that took.
    moved: Option<(Moment, Duration)>,
    /// When small progress was last due, and the pause after that.
    quiet: (Moment, Duration),
}

impl Saver {
    async fn save(&mut self, node: &Node, writer: &Session) -> Result<Saved, Error> {
        let (state, began) = (node.parts.consensus.state(), clock::now());
        let mut names = carried_names(&state);
        // Those slots are still to be copied from the present record.
        if !names.is_disjoint(&unjudged(&state)) {
            return Ok(Saved::default());
        }
        let has_successor = state.data_nodes().count() > 1 || state.lead.partner().is_some();
        if !has_successor || state.document().timing == Timing::Async {
            names.clear();
        }
        let is_due = began.since(self.quiet.0) >= self.quiet.1;
        let plan = SavePlan { names, is_due, followed: self.followed(node, &state) };
        let saved = Box::pin(writer.save(&plan)).await;
        lock(&node.anchor.found).left_out = match &saved {
            Ok(saved) => saved.left_out.clone(),
            Err(error) => plan.names.into_iter().map(|name| (name, describe(error))).collect(),
        };
        let saved = saved?;
        if saved.has_moved {
            self.moved = Some((clock::now(), clock::now().since(began)));
        }
        if !saved.was_quiet {
            self.quiet = (began, EVERY);
        } else if is_due {
            self.quiet = (began, (self.quiet.1 * 2).clamp(EVERY, QUIET_PAUSE_MAX));
        }
        Ok(saved)
    }

    /// The position up to which the guard may be given up. The anchor does not move before that.
    fn followed(&mut self, node: &Node, state: &State) -> Lsn {
        let (at, took) = *self.moved.get_or_insert((clock::now(), Duration::ZERO));
        let held = clock::now().since(at);
        if held > GUARD_MAX || is_disk_short(node) {
            return Lsn(u64::MAX);
        }
        if held < took * ADVANCE_REST || held < GUARD_FOR_FOLLOWER && state.lead.partner().is_some()
        {
            return Lsn(0);
        }
        let statuses = node.parts.health.peers().into_values().filter_map(|peer| peer.status);
        let anchors = statuses.flat_map(|it| it.carries.into_values()).filter_map(|it| it.at);
        anchors.min().unwrap_or(Lsn(u64::MAX))
    }
}

fn is_disk_short(node: &Node) -> bool {
    node.slots.disk().is_some_and(|disk| disk.level > DiskLevel::Fine)
}

/// On the writer.
pub(super) async fn save_own(
    node: &Node,
    database: &Arc<Database>,
    local: &Session,
) -> Result<(), Error> {
    let saved = node.anchor.saver.lock().await.save(node, local).await?;
    // The checkpoint after the drop of a consumer's slot came too early for the anchor's WAL.
    let has_dropped = node.parts.consensus.state().slots.values().any(|it| it.gap.is_some());
    let is_full = node.slots.disk().is_some_and(|disk| disk.level == DiskLevel::Full);
    if saved.has_released && (is_full || has_dropped && is_disk_short(node)) {
        let database = Arc::clone(database);
        tokio::spawn(async move { database.admin.checkpoint().await });
    }
    Ok(())
}

/// On a standby: saves in place of a writer whose release knows no anchor. So its slots survive the
/// switchover of a rolling upgrade.
pub(super) async fn save_for_older(
    node: &Node,
    database: &Database,
    state: &State,
) -> Result<(), Error> {
    let status = state.authority.writer.and_then(|writer| node.parts.health.status_of(writer));
    let older = status.filter(|it| it.format < ANCHOR_FORMAT).and_then(|it| it.writer);
    if older.is_none_or(|it| !it.serving) || state.holds_for_upgrade() {
        return Ok(());
    }
    let writer = reach_writer(node, database, state).await?;
    if writer.take_turn().await? {
        node.anchor.saver.lock().await.save(node, &writer).await?;
    }
    Ok(())
}

/// Records the newest slots and positions.
pub(crate) async fn before_switchover(node: &Node) {
    let names = carried_names(&node.parts.consensus.state());
    let Some(database) = node.parts.database.as_ref().filter(|_| !names.is_empty()) else { return };
    let save = async {
        node.anchor.news.notify_one();
        let local = Session::local(&database.admin).await?;
        let mut saver = node.anchor.saver.lock().await;
        saver.quiet.1 = Duration::ZERO;
        saver.save(node, &local).await?;
        drop(saver);
        let mut saved = local.facts().await?.record.unwrap_or_default().slots;
        saved.retain(|name, _| names.contains(name));
        node.state_is(|state| saved.keys().all(|name| state.slots.contains_key(name))).await;
        Ok::<_, Error>(())
    };
    if !matches!(timeout(node.slowness().stretch(LAST_SAVE_WAIT), Box::pin(save)).await, Ok(Ok(())))
    {
        tracing::info!("the switchover goes on with the slots' positions of the last save");
    }
}
