//! On the writer's node: builds the spare, keeps its streams, compares, and switches on request.

use quorate_core::upgrade::Upgrade;
use quorate_core::{Lsn, Term};
use quorate_link::clock;
use quorate_sql::Error;
use quorate_subscription::subscription::{Has, Watch, failure};
use quorate_subscription::{compare, rehearsal};
use tokio::time::{sleep, timeout};

use crate::context::Context;
use crate::limits::{CATALOGS_EVERY, UPGRADE_LOOK};
use crate::pairs::{self, Pair};
use crate::rehearsal::restricts_refresh;
use crate::rules::{self, Ends, Next, Spare};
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

async fn work(context: &Context<'_>, term: Term) -> Result<!, Error> {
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
    let mut checked = None;
    let mut change = None;
    loop {
        let record = context.record()?;
        if checked.is_none_or(|at| clock::now().since(at) > CATALOGS_EVERY) {
            checked = Some(clock::now());
            change = switch::check_catalogs(&record, &pairs).await.err();
            if change.is_some() {
                change = switch::check_definitions(&record, &pairs).await.err().or(change);
            }
        }
        let (lag_bytes, failure) = look(context, &pairs, &mut watches).await?;
        let missed_change = change.as_ref().map(ToString::to_string);
        let problem = failure.clone().or(missed_change.clone());
        let late = switch::late(context, &server, Lsn(1)).await?;
        let next = rules::next(&record, term, &Spare { lag_bytes, failure, missed_change, late });
        let is_ready = next == Next::Ready;
        let step = match next {
            Next::Switch => {
                return Box::pin(switch::streamed(context, &server, &pairs, term)).await;
            }
            Next::Refuse(why) => return Err(Error::Refused(why)),
            Next::Compare => {
                progress.problem(None);
                verify(context, &pairs).await?;
                continue;
            }
            Next::Wait(step) => step,
            Next::Ready => None,
        };
        progress.problem(problem);
        context.upgrade_progress.set_ready(is_ready.then_some(&record));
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
    let mut lag = 0;
    let mut problem = None;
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

async fn verify(context: &Context<'_>, pairs: &[Pair]) -> Result<(), Error> {
    context.progress.step("comparing definitions");
    if let Some(differences) = pairs::differences(pairs).await? {
        return Err(fail(context, differences).await);
    }
    // The rehearsal had no rows, so it called no function that runs for each row.
    for pair in pairs.iter().filter(|it| restricts_refresh(it.source.major, it.target.major)) {
        context.progress.step(format!("trying the materialized views of database {}", pair.name));
        let failing = rehearsal::failing_views(&pair.source, &pair.target).await?;
        let failing = failing.by_search_path.join("; ");
        if !failing.is_empty() {
            return Err(fail(context, format!("in database {}, {failing}", pair.name)).await);
        }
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
    match rules::after_failure(&context.record()?, term) {
        Ends::Upgrade => context.record_failure(why).await,
        Ends::Switch => {
            let refuse = |record: &mut Upgrade| {
                record.refusal = Some(why.to_owned());
                record.request = None;
            };
            context.change(format!("the switch of versions is given up: {why}"), refuse).await
        }
        Ends::Nothing => {
            context.progress.problem(Some(why.to_owned()));
            Ok(())
        }
    }
}
