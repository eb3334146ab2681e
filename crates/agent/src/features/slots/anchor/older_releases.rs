//! Carries the slots of a writer of an older release.

use quorate_core::compatibility::ANCHOR_FORMAT;
use quorate_core::state::State;
use quorate_postgres::Error;

use super::reach_writer;
use crate::database::Database;
use crate::features::slots::Slots;

/// On a standby: saves in place of a writer whose release knows no anchor. So its slots survive the
/// switchover of a rolling upgrade.
pub(super) async fn save_for_older(
    slots: &Slots,
    database: &Database,
    state: &State,
) -> Result<(), Error> {
    let status =
        state.authority.writer.and_then(|writer| slots.node.parts.health.status_of(writer));
    let older = status.filter(|it| it.format < ANCHOR_FORMAT).and_then(|it| it.writer);
    if older.is_none_or(|it| !it.serving) || state.holds_for_upgrade() {
        return Ok(());
    }
    let writer = reach_writer(slots, database, state).await?;
    if writer.take_turn().await? {
        slots.anchor.saver.lock().await.save(slots, &writer).await?;
    }
    Ok(())
}
