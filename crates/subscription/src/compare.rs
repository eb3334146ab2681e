//! Compares a table on both sides of a stream exactly, while applications write it.
//!
//! A row that changes all the time differs at any two moments. So the source holds the table's writes
//! for as long as the stream needs to catch up, and both sides take a snapshot. The long scans follow
//! in those snapshots, without a lock.
//!
//! ```text
//!   source   LOCK ── snapshot ── mark ─────────────── unlock ── scan
//!   target                        └─▶ applied ── snapshot ───── scan
//! ```

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::copies::ComparedTable;
use quorate_sql::limits::{LOCK_PAUSE, LOCK_WAITS_MS};
use quorate_sql::{Error, OwnerSession, Session};
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use crate::Table;
use crate::limits::{
    ALIGN_WAIT, BUCKETS, CATCH_UP_WAIT, KEYS_SHOWN, LOCK_HELD_MAX, REPAIR_PASSES, REPAIR_ROWS,
    SEARCHED_ROWS_MAX,
};
use crate::subscription::Subscription;
use crate::table::{Column, each, json};

/// Matches the zeros with which version 19 pads a `pg_lsn`, as in `0/017A5500`.
const PADDING: &str = r"(?<=[0-9A-F]/)(?=[0-9A-F]{8}\M)0{1,7}";

/// The values of a key as text. A table without a key has the row's hash instead.
type Key = Vec<String>;

/// A stream, and a further session on each side for the snapshots.
struct Comparer<'a> {
    stream: Subscription<'a>,
    source: Session,
    target: Session,
}

/// One table on both sides.
pub(crate) struct Twins<'a> {
    pub(crate) table: &'a Table,
    pub(crate) source: OwnerSession<'a>,
    pub(crate) target: OwnerSession<'a>,
}

/// Compares tables. With `repairs`, the target gets the source's rows where they differ.
///
/// # Errors
/// Any [`Error`].
pub async fn compare(
    stream: Subscription<'_>,
    tables: &[Table],
    repairs: bool,
    progress: impl Fn(String),
) -> Result<Vec<ComparedTable>, Error> {
    let source = stream.source.server.open().await?;
    let target = stream.target.server.open().await?;
    let comparer = Comparer { stream, source, target };
    let mut results = Vec::new();
    for (at, table) in tables.iter().enumerate() {
        progress(format!("comparing {} ({} of {})", table.name, at + 1, tables.len()));
        results.push(Box::pin(comparer.table(table, repairs)).await?);
    }
    Ok(results)
}

impl Comparer<'_> {
    async fn table(&self, table: &Table, repairs: bool) -> Result<ComparedTable, Error> {
        let twins = Twins::open(&self.source, &self.target, table).await?;
        let (rows, mut keys) = self.differences(&twins).await?;
        let columns = each(table.key(), |_, column| column.name.clone());
        let shown = keys.iter().take(if columns.is_empty() { 0 } else { KEYS_SHOWN });
        let shown = shown.map(|key| format!("({columns})=({})", key.join(", "))).collect();
        let mut repaired = 0;
        for _ in 0..REPAIR_PASSES {
            if !repairs || keys.is_empty() {
                break;
            }
            for some in keys.chunks(REPAIR_ROWS) {
                self.repair(&twins, some).await?;
            }
            repaired += keys.len() as u64;
            keys = self.differences(&twins).await?.1;
        }
        Ok(ComparedTable {
            name: table.name.clone(),
            rows,
            differing: keys.len() as u64,
            repaired,
            keys: shown,
        })
    }

    /// Counts the source's rows, and finds the first keys that differ.
    async fn differences(&self, twins: &Twins<'_>) -> Result<(u64, Vec<Key>), Error> {
        let table = twins.table;
        self.align_snapshots(table).await?;
        self.source.batch("ROLLBACK TO locked").await?;
        let hash = hash(table);
        let (rows, differing) = twins.differing_buckets().await?;
        let mut buckets = Vec::new();
        let mut searched = 0;
        for (bucket, count) in differing {
            if searched < SEARCHED_ROWS_MAX {
                buckets.push(bucket);
                searched += count;
            }
        }
        let mut keys = BTreeSet::new();
        if !buckets.is_empty() {
            let key = if table.key().next().is_some() {
                each(table.key(), text)
            } else {
                format!("{hash}::text")
            };
            let chosen = in_buckets(table, &buckets);
            let singles = |rows: String| {
                format!(
                    "SELECT json_build_array(key, hash, count(*)) FROM (SELECT ARRAY[{key}] AS key, {hash} AS hash
                     FROM {rows} AND {chosen}) hashed GROUP BY hash, key"
                )
            };
            let (ours, theirs) = twins.read::<(Key, i64, u64)>(singles).await?;
            keys.extend(ours.symmetric_difference(&theirs).map(|(key, ..)| key.clone()));
        }
        self.commit().await?;
        Ok((rows, keys.into_iter().collect()))
    }

    /// Replaces rows of the target while no change of the table is under way.
    async fn repair(&self, twins: &Twins<'_>, keys: &[Key]) -> Result<(), Error> {
        let Twins { table, source, target } = twins;
        let typed = |at, column: &Column| format!("(given.value ->> {at})::{}", column.type_name);
        let (key, values) = match table.key().next() {
            Some(_) => {
                (each(table.key(), |_, column| column.name.clone()), each(table.key(), typed))
            }
            None => (hash(table), "(given.value ->> 0)::bigint".to_owned()),
        };
        let given = "FROM json_array_elements($1::json) given";
        let [right, wrong] = [source, target]
            .map(|side| format!("{} AND ({key}) IN (SELECT {values} {given})", table.rows(side)));
        let keys = json(keys);
        self.align_snapshots(table).await?;
        let read = format!("SELECT to_json(ARRAY[{}]) FROM {right}", each(table.stored(), text));
        let right: Vec<Vec<Option<String>>> = source.list(&read, &keys).await?;
        self.target.batch("SET LOCAL session_replication_role = replica").await?;
        target.write(&format!("DELETE FROM {wrong}"), &keys).await?;
        let insert = format!(
            "INSERT INTO {} ({}) OVERRIDING SYSTEM VALUE SELECT {} {given}",
            target.table(),
            each(table.stored(), |_, column| column.name.clone()),
            each(table.stored(), typed)
        );
        target.write(&insert, &json(&right)).await?;
        // Fails if the source has freed the lock meanwhile.
        self.source.batch("SELECT").await?;
        self.commit().await
    }

    /// Begins a transaction on each side, in which the table has the same commits. The source holds the
    /// table's writes until it returns to the savepoint `locked`.
    async fn align_snapshots(&self, table: &Table) -> Result<(), Error> {
        let name = &table.name;
        let most = LOCK_HELD_MAX.as_millis();
        // This lock stays, because TRUNCATE also empties a table for older snapshots.
        let begin =
            format!("BEGIN ISOLATION LEVEL REPEATABLE READ; LOCK ONLY {name} IN ACCESS SHARE MODE");
        for wait in LOCK_WAITS_MS {
            self.stream.catch_up(CATCH_UP_WAIT).await?;
            let lock = format!(
                "{begin}; SAVEPOINT locked; SET LOCAL lock_timeout = {wait}; SET LOCAL statement_timeout = {most};
                 SET LOCAL idle_in_transaction_session_timeout = {most}; LOCK ONLY {name} IN SHARE MODE; SELECT"
            );
            match self.source.batch(&lock).await {
                Ok(()) if self.stream.catch_up(ALIGN_WAIT).await.is_ok() => {
                    return self.target.batch(&format!("{begin}; SELECT")).await;
                }
                Err(error) if !error.is_busy() => return Err(error),
                Ok(()) | Err(_) => self.source.batch("ROLLBACK").await?,
            }
            sleep(LOCK_PAUSE).await;
        }
        Err(Error::Refused(format!(
            "cannot compare table {name}: a long transaction writes it, or the stream lags. Try again later"
        )))
    }

    async fn commit(&self) -> Result<(), Error> {
        self.target.batch("COMMIT").await?;
        self.source.batch("COMMIT").await
    }
}

impl<'a> Twins<'a> {
    pub(crate) async fn open(
        source: &'a Session,
        target: &'a Session,
        table: &'a Table,
    ) -> Result<Self, Error> {
        let source = source.as_owner_of(&table.name).await?;
        let target = target.as_owner_of(&table.name).await?;
        Ok(Self { table, source, target })
    }

    /// Counts the source's rows, and finds the buckets that differ, each with its number of rows.
    pub(crate) async fn differing_buckets(&self) -> Result<(u64, BTreeMap<u64, u64>), Error> {
        let hash = hash(self.table);
        let mask = BUCKETS - 1;
        let sums = |rows: String| {
            format!(
                "SELECT json_build_array(hash & {mask}, count(*), sum(hash)::text)
                 FROM (SELECT {hash} AS hash FROM {rows} OFFSET 0) hashed GROUP BY hash & {mask}"
            )
        };
        let (ours, theirs) = self.read::<(u64, u64, String)>(sums).await?;
        let differing =
            ours.symmetric_difference(&theirs).map(|(bucket, count, _)| (*bucket, *count));
        Ok((ours.iter().map(|(_, count, _)| count).sum(), differing.collect()))
    }

    /// Runs a query on both sides. It gets what follows its `FROM`.
    async fn read<T: DeserializeOwned + Ord>(
        &self,
        query: impl Fn(String) -> String,
    ) -> Result<(BTreeSet<T>, BTreeSet<T>), Error> {
        let Self { table, source, target } = self;
        let [ours, theirs] = [source, target].map(|side| query(table.rows(side)));
        let (ours, theirs) = tokio::try_join!(source.list(&ours, ""), target.list(&theirs, ""))?;
        Ok((ours.into_iter().collect(), theirs.into_iter().collect()))
    }
}

/// The condition for the rows of some buckets.
pub(crate) fn in_buckets(table: &Table, buckets: &[u64]) -> String {
    format!("{} & {} IN (SELECT unnest(ARRAY{buckets:?}))", hash(table), BUCKETS - 1)
}

/// A row's stored values as one text.
pub(crate) fn row_text(table: &Table) -> String {
    format!("ROW({})::text", each(table.stored(), |_, it| it.name.clone()))
}

/// A row's hash.
pub(crate) fn hash(table: &Table) -> String {
    hash_of(table, &row_text(table))
}

/// The hash of a row's text. Hash partitions rely on this function, so all versions agree on it.
pub(crate) fn hash_of(table: &Table, text: &str) -> String {
    let text = format!("{text} COLLATE \"C\"");
    if table.has_positions {
        return format!("hashtextextended(regexp_replace({text}, '{PADDING}', '', 'g'), 0)");
    }
    format!("hashtextextended({text}, 0)")
}

/// A value as its type prints it. A cast could run a function of the type's owner.
fn text(_: usize, Column { name, .. }: &Column) -> String {
    format!("CASE num_nulls({name}) WHEN 0 THEN format('%s', {name}) END COLLATE \"C\"")
}
