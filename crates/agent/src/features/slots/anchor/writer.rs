//! When the record is saved, and how long the guard stays.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::document::Timing;
use quorate_core::slots::DiskLevel;
use quorate_core::state::State;
use quorate_core::{Lsn, Moment};
use quorate_link::clock;
use quorate_postgres::Error;
use quorate_postgres::anchor::{SavePlan, Saved, Session};
use tokio::time::timeout;

use super::{EVERY, carried_names};
use crate::database::Database;
use crate::features::slots::{Slots, lock, unjudged};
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
    pub(super) async fn save(&mut self, slots: &Slots, writer: &Session) -> Result<Saved, Error> {
        let (state, began) = (slots.node.parts.consensus.state(), clock::now());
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
        let plan = SavePlan { names, is_due, followed: self.followed(slots, &state) };
        let saved = Box::pin(writer.save(&plan)).await;
        lock(&slots.anchor.found).left_out = match &saved {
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
    fn followed(&mut self, slots: &Slots, state: &State) -> Lsn {
        let (at, took) = *self.moved.get_or_insert((clock::now(), Duration::ZERO));
        let held = clock::now().since(at);
        if held > GUARD_MAX || is_disk_short(slots) {
            return Lsn(u64::MAX);
        }
        if held < took * ADVANCE_REST || held < GUARD_FOR_FOLLOWER && state.lead.partner().is_some()
        {
            return Lsn(0);
        }
        let statuses = slots.node.parts.health.peers().into_values().filter_map(|peer| peer.status);
        let anchors = statuses.flat_map(|it| it.carries.into_values()).filter_map(|it| it.at);
        anchors.min().unwrap_or(Lsn(u64::MAX))
    }
}

fn is_disk_short(slots: &Slots) -> bool {
    slots.disk().is_some_and(|disk| disk.level > DiskLevel::Fine)
}

/// On the writer.
pub(super) async fn save_own(
    slots: &Slots,
    database: &Arc<Database>,
    local: &Session,
) -> Result<(), Error> {
    let saved = slots.anchor.saver.lock().await.save(slots, local).await?;
    // The checkpoint after the drop of a consumer's slot came too early for the anchor's WAL.
    let has_dropped = slots.node.parts.consensus.state().slots.values().any(|it| it.gap.is_some());
    let is_full = slots.disk().is_some_and(|disk| disk.level == DiskLevel::Full);
    if saved.has_released && (is_full || has_dropped && is_disk_short(slots)) {
        let database = Arc::clone(database);
        tokio::spawn(async move { database.admin.checkpoint().await });
    }
    Ok(())
}

/// Records the newest slots and positions.
pub(crate) async fn before_switchover(slots: &Slots) {
    let node = &slots.node;
    let names = carried_names(&node.parts.consensus.state());
    let Some(database) = node.parts.database.as_ref().filter(|_| !names.is_empty()) else { return };
    let save = async {
        slots.anchor.news.notify_one();
        let local = Session::local(&database.admin).await?;
        let mut saver = slots.anchor.saver.lock().await;
        saver.quiet.1 = Duration::ZERO;
        saver.save(slots, &local).await?;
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
