//! On the writer's node: builds the spare, keeps its streams, compares, and switches on request.

use std::convert::Infallible;

use quorate_core::because::list;
use quorate_core::upgrade::Upgrade;
use quorate_core::{Lsn, Term};
use quorate_link::clock;
use quorate_sql::{Error, Session};
use quorate_subscription::compare;
use quorate_subscription::subscription::{Has, Watch, failure};
use tokio::time::{sleep, timeout};

use crate::context::Context;
use crate::limits::{CATALOGS_EVERY, READY_LAG_BYTES, UPGRADE_LOOK};
use crate::pairs::{self, Pair};
use crate::{build, hold, switch};

/// Works until the term ends or something fails. Clients are not held afterwards.
pub(crate) async fn attempt(context: &Context<'_>) {
    let node = context.node;
    let Some(term) = node.serves(&node.parts.consensus.state()) else { return };
    let is_over = || node.state_is(|state| state.authority.term != term);
    let Err(error) = tokio::select! {
        biased;
        () = is_over() => return,
        failed = Box::pin(work(context, term)) => failed,
    };
    context.upgrade_progress.set_ready(None);
    while give_up(context, term, &error.to_string()).await.is_err() {
        sleep(UPGRADE_LOOK).await;
    }
    hold::end(context).await;
}

async fn work(context: &Context<'_>, term: Term) -> Result<Infallible, Error> {
    let Context { node, progress, spare, .. } = context;
    if context.record()?.spare.is_none() {
        Box::pin(build::build(context, term)).await?;
    }
    progress.step(format!("starting {}", spare.server.name));
    spare.start(context.database, None).await?;
    let server = spare.server.open().await?;
    if context.upgrade.is_simple {
        return switch::simple(context, &server).await;
    }
    let pairs = pairs::connect(context, Has::All).await?;
    let mut watches: Vec<_> = pairs.iter().map(|_| Watch::default()).collect();
    let (mut checked, mut change) = (None, None);
    loop {
        let record = context.record()?;
        if checked.is_none_or(|at| clock::now().since(at) > CATALOGS_EVERY) {
            checked = Some(clock::now());
            change = switch::check_catalogs(&record, &pairs).await.err();
            if change.is_some() {
                change = switch::check_definitions(&record, &pairs).await.err().or(change);
            }
        }
        let (lag, failing) = look(context, &pairs, &mut watches).await?;
        if record.request.is_some_and(|request| request.term == term) {
            failing.map_or(Ok(()), |why| Err(Error::Refused(why)))?;
            return Box::pin(switch::streamed(context, &server, &pairs, term)).await;
        }
        let problem = failing.or(change.as_ref().map(ToString::to_string));
        let is_close = problem.is_none() && lag < READY_LAG_BYTES;
        progress.problem(problem);
        if is_close && !record.is_compared {
            verify(context, &pairs).await?;
            continue;
        }
        let step = next_step(context, &server, lag).await?;
        context.upgrade_progress.set_ready((is_close && step.is_none()).then_some(&record));
        progress.lock().step = step;
        let _ = timeout(UPGRADE_LOOK, node.state_is(|state| state.holds_for_upgrade())).await;
    }
}

/// The greatest lag, and the problem of a stream.
async fn look(
    context: &Context<'_>,
    pairs: &[Pair],
    watches: &mut [Watch],
) -> Result<(u64, Option<String>), Error> {
    let (mut lag, mut problem) = (0, None);
    for (pair, watch) in pairs.iter().zip(watches) {
        let Some(stream) = pair.subscription() else { continue };
        let look = stream.look(watch).await?;
        let Some(bytes) = look.lag_bytes else {
            return Err(fail(context, format!("the slot for database {} is lost", pair.name)).await);
        };
        lag = lag.max(bytes);
        if look.is_failing {
            problem = Some(failure(&pair.target, &context.spare.options.log_file));
        }
    }
    context.progress.lock().lag_bytes = Some(lag);
    Ok((lag, problem))
}

/// What must happen before the spares can take over.
async fn next_step(
    context: &Context<'_>,
    spare: &Session,
    lag: u64,
) -> Result<Option<String>, Error> {
    if lag >= READY_LAG_BYTES {
        return Ok(Some(format!(
            "catching up: {} behind",
            quorate_core::human_readable::bytes(lag)
        )));
    }
    let late = switch::late(context, spare, Lsn(1)).await?;
    Ok((!late.is_empty()).then(|| format!("waiting for its standbys on {}", list(late))))
}

async fn verify(context: &Context<'_>, pairs: &[Pair]) -> Result<(), Error> {
    context.progress.step("comparing definitions");
    if let Some(differences) = pairs::differences(pairs).await? {
        return Err(fail(context, differences).await);
    }
    let mut rows = 0;
    for pair in pairs {
        let Some(stream) = pair.subscription() else { continue };
        for table in
            compare::compare(stream, &pair.tables, false, |step| context.progress.step(step))
                .await?
        {
            if table.differing > 0 {
                return Err(fail(
                    context,
                    format!("table {} of database {} differs", table.name, pair.name),
                )
                .await);
            }
            rows += table.rows;
        }
    }
    context
        .change(
            format!("both versions have the same definitions, and the same {rows} rows"),
            |it| it.is_compared = true,
        )
        .await
}

/// Records that this spare can never take over.
async fn fail(context: &Context<'_>, why: String) -> Error {
    context.record_failure(&why).await.err().unwrap_or(Error::Refused(why))
}

/// Ends a build or a switch in the replicated state. Other work is only tried again.
async fn give_up(context: &Context<'_>, term: Term, why: &str) -> Result<(), Error> {
    let record = context.record()?;
    if record.spare.is_none() || record.is_simple {
        context.record_failure(why).await
    } else if record.request.is_some_and(|request| request.term == term) {
        let refuse = |it: &mut Upgrade| (it.refusal, it.request) = (Some(why.to_owned()), None);
        context.change(format!("the switch of versions is given up: {why}"), refuse).await
    } else {
        context.progress.problem(Some(why.to_owned()));
        Ok(())
    }
}
