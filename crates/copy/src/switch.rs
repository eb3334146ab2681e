//! Compares both sides, and moves the writes from one to the other.

use quorate_api::copies::ComparedTable;
use quorate_core::copies::{Fingerprints, SwitchOptions, TableCopy, changed};
use quorate_link::clock;
use quorate_sql::{Error, Session};
use quorate_subscription::limits::CATCH_UP_WAIT;
use quorate_subscription::subscription::{Has, Subscription, Watch, create_slot, mark};
use quorate_subscription::{
    Table, after_rows, applicable, catalogs, compare, definitions, publication, roles, schemas,
    sequences,
};
use tokio::time::{sleep, timeout};

use crate::context::{Context, Sides, refuse_all, tables};
use crate::limits::{COPY_LOOK, COPY_PAUSE_MAX};
use crate::rules::{self, Found};
use crate::upkeep;
use crate::{boundary, fence, obstacles};

pub(crate) async fn verify(context: &Context<'_>, repairs: bool) -> Result<!, Error> {
    let (sides, tables) = sync_all_tables(context).await?;
    let refusal = differences(context, &sides).await?;
    let results = compare::compare(sides.subscription(), &tables, repairs, |step| {
        context.progress.step(step)
    })
    .await?;
    let sum = |of: fn(&ComparedTable) -> u64| results.iter().map(of).sum::<u64>();
    let rows = sum(|it| it.rows);
    let differing = sum(|it| it.differing);
    let repaired = sum(|it| it.repaired);
    context.job.memory().compared = Some((context.copy.revision, results));
    let text = format!("of {rows} compared rows, {repaired} were repaired and {differing} differ");
    context.put(Some(TableCopy { task: None, refusal, ..context.copy.clone() }), text).await
}

pub(crate) async fn switch(context: &Context<'_>, options: SwitchOptions) -> Result<!, Error> {
    let Context { copy, progress, .. } = *context;
    let (sides, tables) = sync_all_tables(context).await?;
    let prefix = copy.prefix();
    let Sides { source, target, .. } = &sides;
    let back = Subscription { source: target, target: source, name: &copy.stream(copy.round + 1) };
    // All that can fail or take time runs once while applications still write.
    let compared = fingerprint(context, source).await?;
    check_source(context, &sides, &compared).await?;
    let checks = rules::checks(copy, options);
    let mut found = Found::default();
    if checks.definitions {
        found.differing_definitions = differences(context, &sides).await?;
    }
    if checks.colliding_keys {
        found.colliding_keys = sequences::colliding(source, target, &copy.tables).await?;
    }
    rules::may_switch(&found).map_err(Error::Refused)?;
    if checks.way_back {
        progress.step("preparing the way back");
        let hint = |why| {
            Error::Refused(format!("there would be no way back: {why}. Or use --no-way-back"))
        };
        prepare_way_back(context, back, &tables).await.map_err(hint)?;
    }
    if checks.rows {
        let results =
            compare::compare(sides.subscription(), &tables, false, |step| progress.step(step))
                .await?;
        let differing = results.into_iter().filter(|it| it.differing > 0);
        found.differing_tables = differing.map(|it| it.name).collect();
        rules::may_switch(&found).map_err(Error::Refused)?;
    }
    progress.step("preparing the switch");
    if copy.is_whole() {
        definitions::refresh_views(source, target).await?;
    }
    let catalogs = fingerprint(context, target).await?;
    fence::build(source, &prefix, &tables).await?;
    fence::build(source, &prefix, &Table::unlogged(source, &copy.tables).await?).await?;
    sequences::carry(source, target, &copy.tables).await?;
    sides.subscription().catch_up(CATCH_UP_WAIT).await?;

    progress.step("switching");
    context.job.memory().closed = Some(clock::now());
    let last_steps = async {
        fence::close(source, &prefix, &context.login(target)?.address()).await?;
        sides.subscription().catch_up(COPY_PAUSE_MAX).await?;
        check_source(context, &sides, &compared).await?;
        sequences::carry(source, target, &copy.tables).await?;
        if checks.way_back {
            create_slot(target, back.name).await?;
        }
        // The subscription's commits may not be on the target's disk yet.
        mark(target).await
    };
    let too_long = format!(
        "the last steps took over {} s: end long transactions on both sides",
        COPY_PAUSE_MAX.as_secs()
    );
    timeout(COPY_PAUSE_MAX, Box::pin(last_steps)).await.map_err(|_| Error::Refused(too_long))??;
    let next = rules::after_switch(copy, options, catalogs);
    let text = format!("{} has all changes, and takes the writes", target.server.name);
    context.put(Some(next), text).await
}

/// Adds the source's new tables to the stream, and waits until all tables follow.
async fn sync_all_tables(context: &Context<'_>) -> Result<(Sides, Vec<Table>), Error> {
    let sides = upkeep::settle(context).await?;
    let prefix = context.copy.prefix();
    let tables = tables(&sides.source, &context.copy.tables).await?;
    refuse_all(&obstacles::of_listed_tables(&sides.source, &tables).await?)?;
    refuse_all(&obstacles::of_shapes(&sides.target, &tables).await?)?;
    fence::build(&sides.target, &prefix, &tables).await?;
    let new = publication::unpublished(&sides.source, &prefix, &tables).await?;
    if !new.is_empty() {
        let new: Vec<_> = new.into_iter().cloned().collect();
        refuse_all(&applicable::rows_and_changes(&sides.source, &sides.target, &new).await?)?;
        for side in [&sides.source, &sides.target] {
            boundary::guard(side, &prefix, &new).await?;
        }
        after_rows::plan(&sides.target, &prefix, &new).await?;
        context.publish(sides.subscription(), &tables).await?;
    }
    context.progress.step("catching up");
    let mut watch = Watch::default();
    let mut is_refreshed = false;
    loop {
        match upkeep::look(context, &sides, &mut watch).await? {
            (_, Some(problem)) => return Err(Error::Refused(problem)),
            (look, None) if !look.has_worker || look.copying > 0 => sleep(COPY_LOOK).await,
            _ if is_refreshed => break,
            _ => {
                refuse_all(
                    &obstacles::of_dropped_tables(sides.subscription(), &context.copy.tables)
                        .await?,
                )?;
                sides
                    .target
                    .batch(&format!(
                        "ALTER SUBSCRIPTION {} REFRESH PUBLICATION",
                        sides.subscription().name
                    ))
                    .await?;
                is_refreshed = true;
            }
        }
    }
    after_rows::run(sides.subscription(), &prefix, |step| context.progress.step(step)).await?;
    Ok((sides, tables))
}

/// A text that names each object whose definitions differ.
async fn differences(context: &Context<'_>, sides: &Sides) -> Result<Option<String>, Error> {
    context.progress.step("comparing definitions");
    let Sides { source, target, .. } = sides;
    let mut found = schemas::of_copy(source, target, &context.copy.tables).await?;
    if context.copy.is_whole() {
        let (other, here) =
            if context.copy.writes_here() { (target, source) } else { (source, target) };
        found.extend(roles::differences(other, here).await?);
    }
    Ok((!found.is_empty()).then(|| {
        format!(
            "the definitions differ, and no stream carries them:\n- {}\nMake them equal",
            found.join("\n- ")
        )
    }))
}

/// The hash of a side's definitions, if the whole database moves.
async fn fingerprint(context: &Context<'_>, side: &Session) -> Result<Fingerprints, Error> {
    match context.copy.is_whole() {
        true => catalogs::of_database(side).await,
        false => Ok(Fingerprints::new()),
    }
}

/// Fails if the source has something that the stream has not carried. `compared` is its hash from
/// before the comparison of definitions.
async fn check_source(
    context: &Context<'_>,
    sides: &Sides,
    compared: &Fingerprints,
) -> Result<(), Error> {
    let copy = context.copy;
    let source = &sides.source;
    let mut found = obstacles::left_behind(source, &copy.tables).await?;
    let tables = tables(source, &copy.tables).await?;
    for table in publication::unpublished(source, &copy.prefix(), &tables).await? {
        found.push(format!("table {} is new: try again", table.name));
    }
    found.extend(obstacles::of_dropped_tables(sides.subscription(), &copy.tables).await?);
    if !changed(compared, &fingerprint(context, source).await?).is_empty() {
        found.push(format!("the schema has just changed on {}: try again", source.server.name));
    }
    refuse_all(&found)
}

/// Creates the subscription that will read the target's slot. That proves the connection.
async fn prepare_way_back(
    context: &Context<'_>,
    back: Subscription<'_>,
    copied: &[Table],
) -> Result<(), Error> {
    let mut tables = tables(back.source, &context.copy.tables).await?;
    tables.retain(|table| copied.iter().any(|it| it.name == table.name));
    let found = [
        obstacles::as_source(back.source).await?,
        obstacles::as_target(back.target).await?,
        obstacles::of_shapes(back.target, &tables).await?,
    ];
    refuse_all(&found.concat())?;
    context.publish(back, &tables).await?;
    let subscribed =
        back.subscribe(&context.copy.prefix(), &context.login(back.source)?, Has::All).await;
    subscribed.map_err(|error| upkeep::unreachable(back.source, error))
}
