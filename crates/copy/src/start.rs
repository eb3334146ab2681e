//! Gives the target its schema, the rows, and then the indexes.

use quorate_agent::database::Database;
use quorate_agent::shared::progress::failed;
use quorate_core::copies::TableCopy;
use quorate_postgres::Dump;
use quorate_sql::{Conninfo, Error};
use quorate_subscription::subscription::{Has, Watch, create_slot, drop_slots};
use quorate_subscription::{Table, after_rows, definitions};
use tokio::time::sleep;

use crate::context::{Context, Sides, tables};
use crate::limits::COPY_LOOK;
use crate::{boundary, column_versions, fence, upkeep};

pub(crate) async fn start(context: &Context<'_>) -> Result<!, Error> {
    let Context { copy, progress, .. } = context;
    let other = context.other().await?;
    let prefix = copy.prefix();
    if copy.is_whole() {
        progress.step("creating roles and the database");
        let server = context.here("postgres").await?;
        definitions::create_roles(&other, &server, &context.login(&other)?).await?;
        definitions::create_like(&other, &server, &copy.database).await?;
    }
    let sides = context.sides(context.here(&copy.database).await?, other);
    let Sides { source, target, .. } = &sides;
    let stream = sides.subscription();
    let tables = tables(source, &copy.tables).await?;
    if !fence::exists(target, &prefix).await? {
        progress.step("copying the schema");
        copy_schema(context, &sides, &tables).await?;
    }
    stream.renew(&context.login(source)?).await?;
    if !stream.exists().await? {
        progress.step("publishing the tables");
        fence::build(target, &prefix, &tables).await?;
        fence::close(target, &prefix, &context.login(source)?.address()).await?;
        for side in [source, target] {
            boundary::guard(side, &prefix, &tables).await?;
        }
        after_rows::plan(target, &prefix, &tables).await?;
        context.publish(stream, &tables).await?;
        drop_slots(source, &prefix, &[]).await?;
        create_slot(source, stream.name).await?;
        let subscribed = stream.subscribe(&prefix, &context.login(source)?, Has::Nothing).await;
        subscribed.map_err(|error| upkeep::unreachable(source, error))?;
    }
    context.adopt_slot(true).await?;
    let mut watch = Watch::default();
    loop {
        let (look, problem) = upkeep::look(context, &sides, &mut watch).await?;
        progress.problem(problem);
        if look.copying == 0 && look.lag_bytes.is_some() {
            break;
        }
        let all = tables.len() as u64;
        let rows = look.rows;
        progress.step(format!(
            "copying rows: {} of {all} tables are done, and {rows} further rows",
            all.saturating_sub(look.copying)
        ));
        sleep(COPY_LOOK).await;
    }
    after_rows::run(stream, &prefix, |step| progress.step(step)).await?;
    let text =
        format!("{} has the rows of {} tables, and follows", target.server.name, tables.len());
    context.put(Some(TableCopy { task: None, ..(*copy).clone() }), text).await
}

async fn copy_schema(
    context: &Context<'_>,
    Sides { source, target, .. }: &Sides,
    tables: &[Table],
) -> Result<(), Error> {
    let copy = context.copy;
    let is_whole = context.copy.is_whole();
    let only = &if is_whole {
        Vec::new()
    } else {
        definitions::missing(source, target, &copy.tables).await?
    };
    if !is_whole && only.is_empty() {
        return Ok(());
    }
    let other = is_whole.then_some(context.login(source)?);
    let script = dump(context.database, &copy.database, other.as_ref(), only).await?;
    let script = after_rows::postpone_indexes(&script, &copy.prefix(), tables);
    definitions::load(target, &fence::creation(&copy.prefix()), &script, only).await
}

/// The definitions of the other server's whole database, or else of some relations of a local one.
pub(crate) async fn dump(
    database: &Database,
    name: &str,
    other: Option<&Conninfo>,
    only: &[String],
) -> Result<String, Error> {
    let elsewhere = other.map(Conninfo::environment);
    let dump = Dump { database: name, elsewhere, without: &["quorate".to_owned()], only };
    let travels = |entry: &str| definitions::travels(entry, other.is_some());
    let script = Box::pin(database.admin.dump_schemas(dump, travels)).await.map_err(failed)?;
    Ok(column_versions::removed(script))
}
