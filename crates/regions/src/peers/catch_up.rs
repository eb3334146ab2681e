//! Runs the schema changes that no stream will bring: those in a gap, and the last ones of a removed
//! region. They come from a peer's log, without the rows around them, which a copy brings afterwards.

use quorate_core::Lsn;
use quorate_core::region::RegionStage;
use quorate_logical::Connection;

use crate::apply::{Applier, SchemaChange};
use crate::home::json;
use crate::limits::CHANGE_LOCK_WAIT;
use crate::questions::Source;
use crate::schema::Table;
use crate::upkeep::bulk;
use crate::{Error, Region};

const REMOVED: &str =
    "SELECT to_json(ARRAY(SELECT name FROM quorate.region WHERE removal <> 'announced'))";

/// With `has_gap`, this also moves the stream to the peer's present, where the rows fit the schema.
pub(super) async fn catch_up(
    region: &Region,
    applier: &mut Applier<'_>,
    source: &Source,
    has_gap: bool,
) -> Result<(), Error> {
    if !has_gap && !applier.has_lost_leader().await? {
        return Ok(());
    }
    let mut repairs = region.repairs.lock().await;
    let mut connection = source.connect().await?;
    let mut senders: Vec<String> = json(&mut applier.db, REMOVED, &[]).await?;
    senders.extend(has_gap.then(|| source.peer.clone()));
    applier.begin_catch_up().await?;
    source.run(&mut connection, "BEGIN").await?;
    let (last, end, now): (u64, u64, i64) =
        source.ask(&mut connection, "SELECT quorate.pin_schemas()", &[]).await?;
    let (first, mut has_emptied, mut quiet_until) = (applier.changes(), false, None);
    while applier.changes() < last {
        let fetch = format!("SELECT quorate.change_for_peer({})", applier.changes() + 1);
        let change: Option<SchemaChange> = source.ask(&mut connection, &fetch, &[]).await?;
        // Any other change arrives in the stream of its own region, with its rows.
        let Some(change) = change.filter(|change| senders.contains(&change.region)) else { break };
        let ran = applier.run_change(&change, true, CHANGE_LOCK_WAIT).await;
        ran.inspect_err(|error| applier.report_failure(error))?;
        has_emptied |= change.is_breaking();
        quiet_until =
            if change.is_breaking() { None } else { quiet_until.or(change.released_at()) };
        *repairs = None;
    }
    let has_changed = applier.changes() > first;
    if has_emptied && applier.changes() == last && region.own().stage != RegionStage::Joining {
        refill(region, (source, &mut connection), &mut applier.db, quiet_until.unwrap_or(now))
            .await?;
    }
    if has_gap || has_changed {
        let from = (!has_emptied).then_some(source.peer.as_str());
        applier.db.query("SELECT quorate.need_copy($1, NULL)", &[from]).await?;
    }
    source.run(&mut connection, "COMMIT").await?;
    applier.end_catch_up(has_changed).await?;
    if has_gap && applier.changes() < last {
        return Err(Error::Refused(format!(
            "its rows need schema change {last}, which has not arrived"
        )));
    } else if has_gap {
        tracing::info!(
            region = source.peer,
            "the stream has a gap, so this region copies all differences"
        );
        applier.skip_to(Lsn(end)).await?;
    }
    Ok(())
}

/// Loads the tables that the changes have emptied, so that no application sees them empty. This region
/// has held its writes since before those changes, so the peer has all its rows and deletes. No other region
/// wrote before `quiet_until`, so the rows from before then need no versions.
async fn refill(
    region: &Region,
    (source, connection): (&Source, &mut Connection),
    db: &mut Connection,
    quiet_until: i64,
) -> Result<(), Error> {
    let all = "SELECT to_json(ARRAY(SELECT quorate.describe(relid) FROM quorate.exchanged ORDER BY name))";
    for table in json::<Vec<Table>>(db, all, &[]).await? {
        if bulk::suits(db, &table).await? {
            let loaded = bulk::load(region, (source, connection), db, &table).await;
            let is_loaded = loaded.map_err(|error| error.in_table(&table.name))?;
            bulk::build_indexes(region, db, &table.name, is_loaded).await?;
            bulk::record(db, &table.name, is_loaded.then_some(quiet_until)).await?;
        }
    }
    Ok(())
}
