//! Applies other regions' changes on the local writer.
//!
//! Changes that cannot be conflicts take the [`fast`] path, in several sessions at once. All others
//! take the path of [`keys`], in one session at a time: that session has the *turn*.

use std::time::Duration;

use quorate_logical::Connection;

use crate::Error;
use crate::home::json;
use crate::limits::CLOCK_AHEAD_MAX;

mod applier;
mod changes;
pub(crate) mod conflicts;
pub(crate) mod fast;
pub(crate) mod keys;
mod overtake;
mod partial;
pub(crate) mod parts;
mod slow;
mod spool;
mod steps;
mod stream;
pub(crate) mod twins;

pub(crate) use applier::{Applier, KnownRules};
pub(crate) use changes::SchemaChange;
pub(crate) use partial::Partial;
pub(crate) use stream::receive;

/// The key of the advisory lock that is the turn: "quorate" in ASCII.
pub(crate) const TURN: i64 = 0x0071_756f_7261_7465;

/// Begins a transaction that has the turn, and waits this long for each later lock.
pub(crate) async fn begin_turn(db: &mut Connection, lock_wait: Duration) -> Result<(), Error> {
    let sql = format!(
        "BEGIN; SET LOCAL lock_timeout = 0; SELECT pg_advisory_xact_lock({TURN});
         SET LOCAL lock_timeout = {}",
        lock_wait.as_millis()
    );
    Ok(db.batch(&sql).await?)
}

/// Begins a transaction with the turn for rows with explicit versions. Its own timestamp is the
/// present, because [`fast`] takes a row's commit timestamp as the limit of its version.
pub(crate) async fn begin_now(db: &mut Connection, lock_wait: Duration) -> Result<(), Error> {
    begin_turn(db, lock_wait).await?;
    Ok(db.batch("SELECT pg_replication_origin_xact_setup('0/0', clock_timestamp())").await?)
}

/// Waits until the server's clock is strictly past a version. Otherwise a later local write of the
/// same row would get a smaller version.
pub(crate) async fn wait_for_clock(db: &mut Connection, at: i64) -> Result<(), Error> {
    loop {
        let now: i64 = json(db, "SELECT quorate.micros(clock_timestamp())", &[]).await?;
        let Ok(ahead) = u64::try_from(at.saturating_sub(now)) else { return Ok(()) };
        let ahead = Duration::from_micros(ahead);
        if ahead > CLOCK_AHEAD_MAX {
            return Err(Error::Refused(format!(
                "a change is more than {} s ahead of this writer's clock: correct the clocks",
                CLOCK_AHEAD_MAX.as_secs()
            )));
        }
        tokio::time::sleep(ahead + Duration::from_micros(1)).await;
    }
}
