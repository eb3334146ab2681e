//! On a new writer's node: makes its spare the head, and begins the stream anew.
//!
//! The former writer had the slots. Its spare may have lacked the last commits, or applied some that
//! the failover has discarded. So this node trusts no position, and compares the rows instead.
//!
//! Nothing depends on a step before the record names this node, so a crash only repeats the work.

use quorate_agent::shared::progress::failed;
use quorate_core::upgrade::{PREFIX, Upgrade};
use quorate_core::{Term, TimelineId};
use quorate_sql::Error;
use quorate_subscription::resync;
use quorate_subscription::subscription::{drop_slots, drop_subscriptions};

use crate::context::Context;
use crate::limits::SPARE_REPLAY_WAIT;
use crate::pairs;

/// Tries once, if this node is the writer.
pub(crate) async fn attempt(context: &Context<'_>) {
    let state = context.node.parts.consensus.state();
    let Some((term, reign)) = context.node.serves(&state).zip(state.authority.reign()) else {
        return;
    };
    let resumed = Box::pin(resume(context, term, reign.timeline)).await;
    context.progress.problem(resumed.err().map(|error| error.to_string()));
}

async fn resume(context: &Context<'_>, term: Term, timeline: TimelineId) -> Result<(), Error> {
    let Context { node, spare, progress, .. } = context;
    let me = node.parts.me;
    let writer = context.own.open().await?;
    // A writer of an earlier release gives the upgrade up, and allows schema changes.
    if !crate::schema_guard::is_guarded(&writer).await? {
        return context.record_failure("the writer has changed, which ends the stream").await;
    }
    if spare.system_id().await != context.record()?.spare {
        let why = format!("the writer has changed to {me}, which has no copy of its data");
        return context.record_failure(&why).await;
    }
    progress.step(format!("promoting {}", spare.server.name));
    promote(context, timeline).await?;
    let pairs = pairs::open(context).await?;
    for pair in &pairs {
        drop_subscriptions(&pair.target, PREFIX, &[]).await?;
    }
    drop_slots(&writer, PREFIX, &[]).await?;
    let mut corrected = 0;
    for pair in &pairs {
        if let Some(stream) = pair.subscription() {
            corrected +=
                resync::begin_anew(stream, &pair.tables, |step| progress.step(step)).await?;
        }
    }
    let text = format!(
        "{me} has begun the stream to {} anew, and corrected {corrected} rows there",
        spare.server.name
    );
    let lead = |it: &mut Upgrade| {
        it.head = me;
        it.since = term;
        it.is_compared = false;
        it.request = None;
        it.refusal = None;
    };
    context.change(text, lead).await
}

/// The spare takes the number of the writer's timeline. No other spare has had it, because each term
/// has its own, and the next election grants a higher one.
async fn promote(context: &Context<'_>, timeline: TimelineId) -> Result<(), Error> {
    let Context { database, spare, .. } = context;
    let is_promoted =
        quorate_postgres::newest_timeline(&spare.options).map_err(failed)? == timeline;
    if !is_promoted {
        quorate_postgres::spare::forget_later_timelines(&spare.options).await.map_err(failed)?;
    }
    // Nothing listens there now.
    let nowhere = (spare.options.relay_dir.as_path(), "quorate-upgrade");
    spare.start(database, (!is_promoted).then_some(nowhere)).await?;
    if !is_promoted {
        spare.admin.promote(timeline, SPARE_REPLAY_WAIT).await.map_err(failed)?;
    }
    spare.admin.checkpoint().await.map(drop).map_err(failed)
}
