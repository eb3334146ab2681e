//! Background work of a region: heartbeats, rules, parked rows, tombstones, the judge, comparisons.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::limits::REGION_LOCAL_TABLES_SHOWN;
use quorate_logical::Connection;
use tokio::time::{Instant, sleep};

use crate::apply::keys::Locked;
use crate::apply::{begin_now, begin_turn};
use crate::home::{Admin, json};
use crate::limits::{
    FORGET_EVERY, FORGET_ROWS, HORIZON_MARGIN, KEYS_AT_ONCE, LOCK_WAIT, SAVE_COMMITS,
    SAVE_COMMITS_PER_ROW, TICK, TIDY_LOCK_WAIT, TOMBSTONE_KEEP,
};
use crate::region::{micros, rest};
use crate::schema::{Key, Table};
use crate::{Error, Region};

mod agreement;
pub(crate) mod bulk;
mod compare;
mod conflicts;
mod definitions;
mod hold;
mod judge;
mod keyless;
mod obstacles;
mod parked;
mod reader;
mod repair;
mod twins;

pub(crate) use agreement::agree;
pub(crate) use compare::{compare, compare_task};
pub use conflicts::{Conflict, ConflictFilter};
pub(crate) use definitions::{Asked, Compared, watch_definitions};
pub use judge::{Keep, resolve};
pub use parked::{ParkedRow, discard};

/// A removed region holds the horizon back until the remaining ones have all that it has sent.
const BEAT: &str = "
    UPDATE quorate.heartbeat SET received = p.complete, needs = greatest(needs, (SELECT changes FROM quorate.plan)),
        horizon = greatest(horizon, least(p.complete, p.reported) - $1)
    FROM (SELECT least(min(complete), quorate.micros(clock_timestamp())) AS complete,
              min(reported) FILTER (WHERE heir IS NULL) AS reported
          FROM quorate.progress JOIN quorate.region r ON r.name = region
          WHERE removal IS DISTINCT FROM 'done') p";

const COUNT: &str = "
    SELECT json_build_array(
        (SELECT count(*) FROM quorate.conflict WHERE at > now() - interval '24 hours'),
        (SELECT count(*) FROM quorate.conflict WHERE state = 'open'),
        (SELECT count(*) FROM quorate.parked),
        ARRAY(SELECT nspname || '.' || relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
              WHERE relkind IN ('r', 'p') AND NOT relispartition AND relpersistence <> 't'
                  AND nspname NOT IN ('pg_catalog', 'information_schema', 'quorate')
                  AND c.oid NOT IN (SELECT relid FROM quorate.exchanged) ORDER BY 1 LIMIT $1))";

const HEARTBEATS: &str = "write heartbeats";
const COMMITS: &str = "save commit timestamps";
const RULES: &str = "apply [regions.tables]";
const PARKED: &str = "place parked rows";
const TIDY: &str = "align sequences and drop failed indexes";
const COUNTS: &str = "count conflicts";

/// Runs until it is dropped.
pub(crate) async fn run(region: &Region) -> ! {
    tokio::join!(
        region.keep(HEARTBEATS, || beat(region)),
        region.keep(COMMITS, || save_commits(region)),
        region.keep(twins::TASK, || twins::run(region)),
        region.keep(RULES, || keep_rules(region)),
        region.keep(obstacles::TASK, || obstacles::run(region)),
        region.keep(PARKED, || settle(region)),
        region.keep(COUNTS, || keep_counts(region)),
        region.keep(TIDY, || tidy(region)),
        region.keep(hold::TASK, || hold::run(region)),
        region.keep(judge::TASK, || judge::run(region)),
    )
    .0
}

async fn beat(region: &Region) -> Result<!, Error> {
    let admin = region.home.admin().await?;
    loop {
        admin.0.execute(BEAT, &[&micros(HORIZON_MARGIN)]).await?;
        region.note(HEARTBEATS, None);
        sleep(TICK).await;
    }
}

/// Saves commit timestamps before PostgreSQL can discard them. They stay until the horizon has passed.
async fn save_commits(region: &Region) -> Result<!, Error> {
    let admin = region.home.admin().await?;
    // A failover that loses saved timestamps loses the mark too, so they are saved again.
    admin.0.batch_execute("SET synchronous_commit = off").await?;
    let save = "SELECT to_json(quorate.save_commits($1, $2))";
    loop {
        while admin.json(save, &[&SAVE_COMMITS, &SAVE_COMMITS_PER_ROW]).await? {}
        region.note(COMMITS, None);
        sleep(TICK).await;
    }
}

async fn keep_rules(region: &Region) -> Result<!, Error> {
    let admin = region.home.admin().await?;
    loop {
        let begun = Instant::now();
        let refused = admin.keep_rules(&region.cluster.spec().tables).await?;
        let rules = admin.rules_in_words().await?;
        admin.drop_expired_tokens().await?;
        admin.0.batch_execute("SELECT quorate.allow_dumps(), quorate.keep_publication()").await?;
        region.note(RULES, None);
        // A refused rule may have locked its table, so applications get time before the next attempt.
        let pause = if refused.is_empty() { TICK / 2 } else { TICK.max(begun.elapsed() * 5) };
        publish_rules(region, rules, refused);
        sleep(pause).await;
    }
}

fn publish_rules(
    region: &Region,
    tables: BTreeMap<String, String>,
    refused: BTreeMap<String, String>,
) {
    let report = &mut region.shared().report;
    for (table, error) in refused.iter().filter(|(name, _)| !report.refused.contains_key(*name)) {
        tracing::warn!(table, error, "a table rule is not in force: Quorate tries again");
    }
    (report.tables, report.refused) = (tables, refused);
}

/// Follows what no event trigger reports: `setval`, and a concurrent build of an index that has failed.
async fn tidy(region: &Region) -> Result<!, Error> {
    let admin = region.home.admin().await?;
    admin.0.batch_execute(&format!("SET lock_timeout = {}", TIDY_LOCK_WAIT.as_millis())).await?;
    loop {
        let begun = Instant::now();
        admin.drop_failed_indexes().await?;
        match admin.0.batch_execute("SELECT quorate.align_sequences()").await.map_err(Error::from) {
            // A sequence may be locked, or may have been dropped just now.
            Err(Error::Busy) => {}
            Err(Error::Sql { code, .. }) if code == "XX000" || code == "42P01" => {}
            other => other?,
        }
        region.note(TIDY, None);
        sleep((TICK / 2).max(begun.elapsed() * 4)).await;
    }
}

impl Admin {
    /// Drops the invalid indexes that only the schema region has, unless their tables are in use.
    async fn drop_failed_indexes(&self) -> Result<(), Error> {
        loop {
            match self.json("SELECT to_json(quorate.drop_failed_index())", &[]).await {
                Ok(Some::<String>(index)) => {
                    tracing::info!(index, "dropped an invalid index that a failed build had left");
                }
                Ok(None) | Err(Error::Busy) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
}

async fn keep_counts(region: &Region) -> Result<!, Error> {
    let admin = region.home.admin().await?;
    loop {
        let begun = Instant::now();
        if let Some(days) = region.cluster.spec().keep_conflicts_days {
            admin.expire_conflicts(days.get()).await?;
        }
        region.count(&admin).await?;
        region.note(COUNTS, None);
        rest(begun, TICK).await;
    }
}

impl Region {
    /// Updates the report's numbers of conflicts, parked rows and schema changes.
    ///
    /// # Errors
    /// [`Error::Sql`], [`Error::Local`].
    pub async fn count(&self, admin: &Admin) -> Result<(), Error> {
        let most = i64::try_from(REGION_LOCAL_TABLES_SHOWN).unwrap_or(i64::MAX);
        let counts: (u64, u64, u64, BTreeSet<String>) = admin.json(COUNT, &[&most]).await?;
        let publish = "SELECT setval('quorate.parked_count', $1) FROM quorate.parked_count WHERE last_value <> $1";
        admin.0.execute(publish, &[&counts.2.cast_signed()]).await?;
        let schemas = admin.schema_report().await?;
        let key_collisions = admin.json("SELECT quorate.key_collisions()", &[]).await?;
        let report = &mut self.shared().report;
        (report.schemas, report.key_collisions) = (schemas, key_collisions);
        (report.conflicts_today, report.conflicts_open, report.parked, report.local_tables) =
            counts;
        Ok(())
    }
}

/// Places parked rows again, and removes old tombstones.
async fn settle(region: &Region) -> Result<!, Error> {
    let mut db = region.home.session_with("quorate:parked").await?;
    let mut forget_at = Instant::now() + FORGET_EVERY;
    loop {
        let begun = Instant::now();
        settle_tables(&mut db).await?;
        if Instant::now() >= forget_at {
            while forget(region, &mut db).await? {}
            forget_at = Instant::now() + FORGET_EVERY;
        }
        region.note(PARKED, None);
        sleep(TICK.max(begun.elapsed() * 4)).await;
    }
}

/// Places the parked rows of all tables again, in a session with a replication origin.
async fn settle_tables(db: &mut Connection) -> Result<(), Error> {
    let names: Vec<String> =
        json(db, "SELECT to_json(ARRAY(SELECT quorate.unsettled()))", &[]).await?;
    for name in names {
        if let Some(table) = Table::find(db, &name).await? {
            settle_table(db, &table).await.map_err(|error| error.in_table(&name))?;
        }
    }
    Ok(())
}

/// Settles the keys of one table in their order, so that the smaller key is placed first.
async fn settle_table(db: &mut Connection, table: &Table) -> Result<(), Error> {
    let names = table.key_names();
    let sql = |from: &str| {
        format!(
            "SELECT {names} FROM {} k WHERE kind IN ('parked', 'missing') AND {from}
                 AND (kind = 'parked' OR EXISTS (SELECT FROM {} t WHERE {}))
             ORDER BY {names} LIMIT {KEYS_AT_ONCE}",
            table.keys(),
            table.scan,
            table.each_key(" AND ", |k, _, column| format!("t.{} = k.key{k}", column.sql())),
        )
    };
    let bound = table.each_key(", ", |k, _, column| format!("${k}::{}", column.type_name));
    let mut rows = db.query(&sql("true"), &[]).await?;
    loop {
        let keys: Vec<Key> =
            rows.into_iter().map(|row| row.into_iter().flatten().collect()).collect();
        let Some(last) = keys.last().cloned() else { return Ok(()) };
        begin_now(db, LOCK_WAIT).await?;
        for key in keys {
            Locked::new(db, table, key).await?.settle(db).await?;
        }
        db.batch("COMMIT").await?;
        let last: Vec<_> = last.iter().map(|value| Some(value.as_str())).collect();
        rows = db.query(&sql(&format!("({names}) > ({bound})")), &last).await?;
    }
}

/// Removes some tombstones behind the horizon. Returns whether more may be left.
async fn forget(region: &Region, db: &mut Connection) -> Result<bool, Error> {
    let _no_repair = region.repairs.lock().await;
    begin_turn(db, LOCK_WAIT).await?;
    let sql = "SELECT to_json(quorate.forget(horizon - $1, $2)) FROM quorate.heartbeat";
    let (keep, most) = (micros(TOMBSTONE_KEEP).to_string(), FORGET_ROWS.to_string());
    let has_more = json(db, sql, &[Some(&keep), Some(&most)]).await?;
    db.batch("COMMIT").await?;
    Ok(has_more)
}
