//! Makes both sides what the record says, and watches the stream.

use quorate_core::because::list;
use quorate_link::clock;
use quorate_sql::{Error, Session};
use quorate_subscription::publication;
use quorate_subscription::subscription::{
    Status, Watch, disable, drop_slots, drop_subscriptions, failure,
};
use tokio::time::sleep;

use crate::context::{Context, Sides, tables};
use crate::limits::{CATALOGS_EVERY, COPY_LOOK};
use crate::{fence, obstacles};

/// Opens the side that takes writes, and leaves only the stream of this round. That completes a switch,
/// or undoes one that was interrupted.
pub(crate) async fn settle(context: &Context<'_>) -> Result<Sides, Error> {
    let copy = context.copy;
    let prefix = context.copy.prefix();
    let here = context.here(&copy.database).await?;
    if copy.writes_here() {
        open(context, &here).await?;
    }
    let sides = context.sides(here, context.other().await?);
    open(context, &sides.source).await?;
    let Sides { source, target, .. } = &sides;
    let kept = Vec::from_iter(copy.has_stream.then_some(sides.subscription().name));
    // While the former subscription runs, changes would go round in a circle.
    drop_subscriptions(source, &prefix, &[]).await?;
    drop_subscriptions(target, &prefix, &kept).await?;
    sides.subscription().renew(&context.login(source)?).await?;
    context.adopt_slot(copy.has_stream).await?;
    // Both databases may be on one server.
    for side in [source, target] {
        drop_slots(side, &prefix, &kept).await?;
    }
    Ok(sides)
}

async fn open(context: &Context<'_>, source: &Session) -> Result<(), Error> {
    fence::open(source, &context.copy.prefix()).await?;
    if let Some(since) = context.job.memory().closed.take() {
        context.progress.lock().pause_ms = Some(clock::now().since(since).as_millis() as u64);
    }
    Ok(())
}

/// Watches until something fails.
pub(crate) async fn watch(context: &Context<'_>) -> Result<!, Error> {
    let sides = settle(context).await?;
    let progress = context.progress;
    let mut watch = Watch::default();
    let mut checked = None;
    let mut drift = None;
    loop {
        if context.copy.has_stream {
            let (_, problem) = look(context, &sides, &mut watch).await?;
            progress.problem(drift.clone().or(problem));
        } else {
            progress.problem(None);
            progress.lock().lag_bytes = None;
        }
        progress.lock().step = None;
        if checked.is_none_or(|at| clock::now().since(at) > CATALOGS_EVERY) {
            // An open fence only slows writes, so a busy table can keep it until the next time.
            let _tried_again = fence::remove(&sides.source, &context.copy.prefix()).await;
            checked = Some(clock::now());
            drift = if context.copy.has_stream { find_drift(context, &sides).await? } else { None };
        }
        sleep(COPY_LOOK).await;
    }
}

/// The tables and columns that the source has got or lost since the stream began.
async fn find_drift(context: &Context<'_>, sides: &Sides) -> Result<Option<String>, Error> {
    let tables = tables(&sides.source, &context.copy.tables).await?;
    let new = publication::unpublished(&sides.source, &context.copy.prefix(), &tables).await?;
    let names = list(new.iter().map(|table| &table.name));
    let new = (!new.is_empty())
        .then(|| format!("the rows of {names} do not travel yet: run `quorate copy verify`"));
    let mut found = obstacles::of_shapes(&sides.target, &tables).await?;
    if found.is_empty() {
        found = obstacles::of_dropped_tables(sides.subscription(), &context.copy.tables).await?;
    }
    Ok(found.into_iter().next().or(new))
}

/// The stream's state, and its problem.
pub(crate) async fn look(
    context: &Context<'_>,
    sides: &Sides,
    watch: &mut Watch,
) -> Result<(Status, Option<String>), Error> {
    // A new writer may still be copying the slot.
    let slot = sides.subscription().name;
    context
        .node
        .state_is(|state| !quorate_agent::features::slots::unjudged(state).contains(slot))
        .await;
    let mut look = sides.subscription().look(watch).await?;
    if quorate_agent::features::slots::gaps(&context.node.parts.consensus.state())
        .contains_key(sides.subscription().name)
    {
        look.lag_bytes = None;
    }
    context.progress.lock().lag_bytes = look.lag_bytes;
    let problem = match look.lag_bytes {
        None => Some(format!(
            "the stream's slot or subscription is lost, so {} lacks changes: run `quorate copy finish`, and start a new copy",
            sides.target.server.name
        )),
        Some(_) => {
            look.is_failing.then(|| failure(&sides.target, &context.database.options.log_file))
        }
    };
    Ok((look, problem))
}

/// Stops this cluster's subscription while nothing watches it.
pub(crate) async fn pause(context: &Context<'_>) -> Result<(), Error> {
    let copy = context.copy;
    if !copy.writes_here() {
        disable(&context.here(&copy.database).await?, &copy.stream(copy.round)).await?;
    }
    Ok(())
}

/// Adds the remedy to the error of a subscription that cannot reach this cluster.
pub(crate) fn unreachable(source: &Session, error: Error) -> Error {
    match source.server.is_local() {
        true => Error::Refused(format!(
            "{error}. That server must reach this cluster's gateways: check firewalls and access rules, or start the copy with --gateway"
        )),
        false => error,
    }
}
