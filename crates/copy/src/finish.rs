//! Removes a copy's objects from both sides. No rows are removed.

use quorate_sql::Error;
use quorate_subscription::subscription::{drop_slots, drop_subscriptions};
use quorate_subscription::{definitions, publication, truncation};

use crate::context::Context;
use crate::{boundary, fence};

/// After a switch, the side that no longer follows keeps its fence, so that a forgotten application
/// cannot write there.
pub(crate) async fn finish(context: &Context<'_>, without_the_other: bool) -> Result<!, Error> {
    let copy = context.copy;
    let prefix = context.copy.prefix();
    context.progress.step("removing the stream");
    let server = context.here("postgres").await?;
    let mut sides = Vec::new();
    if server.has_database(&copy.database).await? {
        sides.push(context.here(&copy.database).await?);
    }
    if !without_the_other {
        let hint = |why| Error::Refused(format!("{why}. If it is gone, add --without-the-other"));
        sides.push(context.other().await.map_err(hint)?);
    }
    for side in &sides {
        drop_subscriptions(side, &prefix, &[]).await?;
    }
    context.adopt_slot(false).await?;
    for side in &sides {
        drop_slots(side, &prefix, &[]).await?;
        publication::withdraw(side, &prefix, false).await?;
        boundary::remove(side, &prefix).await?;
        let guard = context.truncation_guard();
        truncation::allow(side, &guard).await?;
        side.batch(&format!("DROP SCHEMA IF EXISTS {guard} CASCADE")).await?;
        if copy.round == 0 || side.server.is_local() == copy.writes_here() {
            fence::remove(side, &prefix).await?;
        }
    }
    definitions::dismiss(
        sides.iter().find(|side| side.server.is_local()).unwrap_or(&server),
        &context.role(),
    )
    .await?;
    context.put(None, "finished".to_owned()).await
}
