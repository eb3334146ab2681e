//! The judge region decides conflicts of the rules `region`, `function` and `ask`, once all regions
//! have both versions. Its decision is an ordinary write, which reaches the other regions.

use std::collections::{BTreeMap, BTreeSet};

use postgres_protocol::escape::escape_identifier;
pub use quorate_api::regions::Keep;
use quorate_core::Because;
use quorate_core::region::Resolution;
use quorate_logical::{Connection, literal};
use serde::Deserialize;
use tokio::time::sleep;

use crate::apply::conflicts::Record;
use crate::apply::keys::Locked;
use crate::home::{JUDGE, json, single};
use crate::limits::{CONFLICTS_MAX, KEYS_AT_ONCE, TICK};
use crate::rules::conflict::Change;
use crate::rules::judge::{first_in_order, is_concurrent};
use crate::rules::{Row, State, Version};
use crate::schema::{Key, Table, key_json};
use crate::{Error, Home, Region};

pub(super) const TASK: &str = "decide conflicts";

const IS_DUE: &str = "state = 'waiting'
    AND greatest(local_at, remote_at) < (SELECT quorate.moment(horizon) FROM quorate.heartbeat)";

const AS_JSON: &str = "json_build_object('id', id, 'applied', applied, 'old', remote_old_row,
    'local', json_build_array(coalesce(quorate.micros(local_at), 0), coalesce(local_region, ''), local_row),
    'remote', json_build_array(coalesce(quorate.micros(remote_at), 0), coalesce(remote_region, ''), remote_row))";

/// The check that `quorate.check_write` makes for applications. Its trigger skips the applier's role.
const TAKES_WRITES: &str = "SELECT FROM quorate.home, quorate.exchanged e
    WHERE e.name = $1 AND stage = 'active' AND (e.is_copied OR NOT e.was_empty) AND quorate.passes_hold()";

const CLOSE: &str =
    "UPDATE quorate.conflict SET state = $2, because = $3 WHERE id = ANY ($1::bigint[])";

type Named = Option<BTreeMap<String, Option<String>>>;

/// A row of `quorate.conflict`.
#[derive(Deserialize)]
struct Stored {
    id: i64,
    applied: bool,
    old: Named,
    local: (i64, String, Named),
    remote: (i64, String, Named),
}

/// A conflict: its ID, the peer's change, and the state that has lost.
struct Case(i64, Change, State);

impl Stored {
    fn read(self, table: &Table) -> Result<Case, Error> {
        let row = |named: Named| named.map(|named| table.named_row(named)).transpose();
        let state = |(at, region, named)| {
            Ok::<_, Error>(State { version: Version { at, region }, row: row(named)? })
        };
        let change = Change { old: row(self.old)?, new: state(self.remote)? };
        let loser = if self.applied { state(self.local)? } else { change.new.clone() };
        Ok(Case(self.id, change, loser))
    }
}

/// Decides conflicts until the database fails.
pub(super) async fn run(region: &Region) -> Result<!, Error> {
    let mut db = region.home.session(JUDGE).await?;
    let due = format!(
        "SELECT coalesce(json_agg(json_build_array(table_name, key)), '[]') FROM (
             SELECT table_name, key FROM quorate.conflict WHERE {IS_DUE} ORDER BY id LIMIT {KEYS_AT_ONCE}) due"
    );
    loop {
        let keys: BTreeSet<(String, Key)> = json(&mut db, &due, &[]).await?;
        let mut is_idle = true;
        let is_holding = region.report().schemas.is_some_and(|schemas| schemas.is_holding);
        for (table, key) in keys.into_iter().filter(|_| !is_holding) {
            db.batch("BEGIN").await?;
            let end = match decide(&mut db, &table, key).await {
                Err(Error::Busy) => "ROLLBACK",
                other => other.map(|()| "COMMIT")?,
            };
            db.batch(end).await?;
            is_idle &= end == "ROLLBACK";
        }
        region.note(TASK, None);
        if is_idle {
            sleep(TICK).await;
        }
    }
}

/// Decides the due conflicts of one key.
async fn decide(db: &mut Connection, name: &str, key: Key) -> Result<(), Error> {
    let text = key_json(&key);
    let id = [Some(name), Some(&text)];
    let of_key = "FROM quorate.conflict WHERE table_name = $1 AND key = $2";
    let due = format!(
        "SELECT json_agg({AS_JSON}) FROM (SELECT * {of_key} AND {IS_DUE} ORDER BY id LIMIT {CONFLICTS_MAX}) c"
    );
    let due: Vec<Stored> = json::<Option<_>>(db, &due, &id).await?.unwrap_or_default();
    let Some(table) = Table::find(db, name).await?.filter(|table| table.rule.judge().is_some())
    else {
        let ids: Vec<_> = due.iter().map(|one| one.id).collect();
        return close(
            db,
            &ids,
            "decided",
            "the latest change wins: the table no longer has a judge",
        )
        .await;
    };
    let read = |all: Vec<Stored>| {
        all.into_iter().map(|one| one.read(&table)).collect::<Result<Vec<_>, _>>()
    };
    let due = read(due)?;
    let since = due.iter().map(|case| case.2.version.at).min().unwrap_or_default().to_string();
    let recent = format!(
        "SELECT json_agg({AS_JSON}) FROM (SELECT * {of_key} AND quorate.micros(remote_at) >= $3
             AND rule NOT IN ('repair', 'unique', 'parked') ORDER BY id DESC LIMIT 2 * {CONFLICTS_MAX}) c"
    );
    let recent = read(
        json::<Option<_>>(db, &recent, &[id[0], id[1], Some(&since)]).await?.unwrap_or_default(),
    )?;
    let (real, seeming): (Vec<_>, Vec<_>) =
        due.into_iter().partition(|case| is_concurrent(&case.2, recent.iter().map(|case| &case.1)));
    let ids = |cases: &[Case]| cases.iter().map(|case| case.0).collect::<Vec<_>>();
    close(
        db,
        &ids(&seeming),
        "decided",
        "the changes were not concurrent: a later change updated the losing row",
    )
    .await?;
    if real.is_empty() {
        return Ok(());
    }
    let losers: BTreeSet<_> = real.iter().map(|case| case.2.clone()).collect();
    db.batch("SAVEPOINT verdict").await?;
    let (state, because) = match verdict(db, &table, key, &Vec::from_iter(losers)).await {
        Ok(Some(because)) => ("decided", because),
        Ok(None) => ("open", "the latest change is visible until an operator decides".to_owned()),
        Err(Error::Sql { code, message }) => {
            db.batch("ROLLBACK TO verdict").await?;
            (
                "open",
                format!(
                    "an operator must decide, because the table rule has failed: {message} ({code})"
                ),
            )
        }
        Err(other) => return Err(other),
    };
    close(db, &ids(&real), state, &because).await
}

/// Applies the table's rule. Returns the reason, or `None` if an operator decides.
async fn verdict(
    db: &mut Connection,
    table: &Table,
    key: Key,
    losers: &[State],
) -> Result<Option<String>, Error> {
    if table.rule.conflict == Some(Resolution::Ask) {
        return Ok(None);
    }
    let locked = Locked::new(db, table, key).await?;
    let Some((schema, name)) = table.rule.function.as_ref().and_then(|name| name.split_once('.'))
    else {
        let winner = first_in_order(&table.rule.order, &locked.state, losers).clone();
        write(db, locked, winner.row.as_ref()).await?;
        return Ok(Some(format!("{} comes first in the order of regions", winner.version.region)));
    };
    let function = format!("{}.{}", escape_identifier(schema), escape_identifier(name));
    let call = format!("SELECT {function}($1::{0}, $2::{0})::text", table.sql);
    let mut row = locked.state.row.as_ref().map(|row| table.record(row));
    for loser in losers {
        let loser = loser.row.as_ref().map(|row| table.record(row));
        row = single(db.query(&call, &[row.as_deref(), loser.as_deref()]).await?);
    }
    let row = row.map(|record| table.read_record(&table.own_layout(), &record));
    if row
        .as_ref()
        .is_some_and(|row| row.as_ref().is_none_or(|row| table.key_of(row) != locked.key))
    {
        let message = "the function returned a row with a different primary key".to_owned();
        return Err(Error::Sql { code: "22000".to_owned(), message });
    }
    write(db, locked, row.flatten().as_ref()).await?;
    Ok(Some(format!("{schema}.{name} has computed the row from both versions")))
}

/// Writes as an application would. The row may have changed since its conflict, so a record keeps it.
async fn write(db: &mut Connection, locked: Locked<'_>, row: Option<&Row>) -> Result<(), Error> {
    if row != locked.state.row.as_ref() {
        let name = &locked.table.name;
        if db.query(TAKES_WRITES, &[Some(name)]).await?.is_empty() {
            return Err(Error::Refused(format!(
                "this region rejects writes to {name} now: see `quorate region status`"
            )));
        }
        let because = Because::new(locked.table.rule.id(), "the judge has replaced the row");
        let verdict = State { row: row.cloned(), ..State::default() };
        let record = Record::new("judged", true, because, &locked.state, &verdict);
        record.insert(db, locked.table, &locked.key).await?;
        match row {
            Some(row) => drop(locked.write_visible(db, row).await?),
            None => locked.delete_visible(db).await?,
        }
    }
    locked.leave(db).await
}

async fn close(db: &mut Connection, ids: &[i64], state: &str, because: &str) -> Result<(), Error> {
    let ids: Vec<_> = ids.iter().map(i64::to_string).collect();
    let ids = literal::array(ids.iter().map(|id| Some(id.as_str())));
    db.query(CLOSE, &[Some(&ids), Some(state), Some(because)]).await?;
    Ok(())
}

/// Decides an open conflict as an operator wishes.
///
/// # Errors
/// [`Error::Refused`] if the conflict is not open, [`Error::Sql`] if the row does not fit any more.
pub async fn resolve(home: &Home, id: i64, keep: Keep) -> Result<(), Error> {
    let mut db = home.session(JUDGE).await?;
    db.batch("BEGIN; SET LOCAL synchronous_commit = on").await?;
    let sql = format!(
        "SELECT json_build_array(table_name, key, {AS_JSON}) FROM quorate.conflict
         WHERE id = $1 AND state = 'open' FOR UPDATE"
    );
    let open: Option<(String, Key, Stored)> = json(&mut db, &sql, &[Some(&id.to_string())]).await?;
    let Some((name, key, stored)) = open else {
        return Err(Error::Refused(format!(
            "conflict {id} is not open in this region: see `quorate region conflicts --open` in the \
             judge"
        )));
    };
    if keep == Keep::Loser {
        let gone = || {
            Error::Refused(format!("regions do not exchange {name} any more: use --keep current"))
        };
        let table = Table::find(&mut db, &name).await?.ok_or_else(gone)?;
        let Case(_, _, loser) = stored.read(&table)?;
        let locked = Locked::new(&mut db, &table, key).await?;
        write(&mut db, locked, loser.row.as_ref()).await?;
    }
    let because = match keep {
        Keep::Current => "an operator has kept the current row",
        Keep::Loser => "an operator has kept the losing row",
    };
    close(&mut db, &[id], "decided", because).await?;
    Ok(db.batch("COMMIT").await?)
}
