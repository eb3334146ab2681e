//! Statements for changes that meet exactly the row that the peer had, with an older version.
//!
//! Each statement fails otherwise, by a division by zero. The caller then rolls back, and hands the
//! changes to [`super::keys`].

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use postgres_protocol::escape::escape_literal;
use quorate_logical::{Connection, Pipeline, Statement, literal};

use crate::Error;
use crate::limits::{ARRAY_ROWS_MIN, PIECE_BYTES, PIECE_ROWS, PORTION_ROWS};
use crate::rules::conflict::Change;
use crate::schema::{Column, Key, Table};

/// Changes in their order, grouped into runs that one statement can make.
#[derive(Default)]
pub(crate) struct Piece {
    runs: Vec<(Arc<Table>, Vec<Change>)>,
    /// The keys of the last run. One statement cannot change a row twice.
    keys: HashSet<Key>,
    rows: usize,
    bytes: usize,
}

/// The prepared statements of one session.
#[derive(Default)]
pub(crate) struct Statements {
    prepared: HashMap<(u32, Form), (Statement, Option<Statement>)>,
    /// Whether a table has parked rows, or tombstones of missing rows. Only the session with the
    /// turn adds those.
    is_unsettled: HashMap<u32, bool>,
}

/// One of a table's statements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Form {
    operation: Operation,
    as_arrays: bool,
    /// Whether the statement looks for a parked row or a tombstone beside the visible row.
    reads_keys: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Operation {
    Insert,
    Update,
    Delete,
}

impl Operation {
    fn of(change: &Change) -> Self {
        match (&change.old, &change.new.row) {
            (None, _) => Self::Insert,
            (Some(_), Some(_)) => Self::Update,
            (Some(_), None) => Self::Delete,
        }
    }
}

/// Whether changes of this table may take the fast path.
pub(crate) fn suits(table: &Table) -> bool {
    table.rule.merge.is_empty()
}

impl Piece {
    pub(crate) fn push(&mut self, table: &Arc<Table>, change: Change) {
        let rows = || change.old.iter().chain(&change.new.row);
        let key = table.changed_key(&change);
        self.rows += 1;
        self.bytes += rows().flatten().flatten().map(String::len).sum::<usize>();
        match self.runs.last_mut() {
            Some((last, run))
                if last.id == table.id
                    && Operation::of(&run[0]) == Operation::of(&change)
                    && (table.is_keyless() || !self.keys.contains(&key)) =>
            {
                run.push(change);
            }
            _ => {
                self.keys.clear();
                self.runs.push((Arc::clone(table), vec![change]));
            }
        }
        self.keys.insert(key);
    }

    pub(crate) fn rows(&self) -> usize {
        self.rows
    }

    pub(crate) fn is_full(&self) -> bool {
        self.rows >= PIECE_ROWS || self.bytes >= PIECE_BYTES
    }

    /// The same changes in the same order, as pieces of at most [`PORTION_ROWS`] rows.
    pub(crate) fn into_portions(self) -> Vec<Self> {
        let mut portions = Vec::new();
        let mut portion = Self::default();
        for (table, run) in self.runs {
            for change in run {
                if portion.rows == PORTION_ROWS {
                    portions.push(std::mem::take(&mut portion));
                }
                portion.push(&table, change);
            }
        }
        portions.push(portion);
        portions
    }

    pub(crate) fn changes(&self) -> impl Iterator<Item = (&Table, &Change)> {
        self.runs.iter().flat_map(|(table, run)| run.iter().map(move |change| (&**table, change)))
    }

    /// Adds the statements for changes with the commit timestamp `at`. For updates and deletes, the
    /// session must have or share the turn from [`Statements::begin`] until the pipeline has run.
    pub(crate) async fn encode(
        &self,
        at: &str,
        db: &mut Connection,
        statements: &mut Statements,
        pipeline: &mut Pipeline,
    ) -> Result<(), Error> {
        for (table, run) in &self.runs {
            let as_arrays = run.len() >= ARRAY_ROWS_MIN;
            let prepared = statements.get(db, table, Operation::of(&run[0]), as_arrays).await;
            let (write, check) = prepared.map_err(|error| error.in_table(&table.name))?;
            for group in run.chunks(if as_arrays { run.len() } else { 1 }) {
                let width = values(&group[0]).count();
                let mut rows: Vec<_> = group.iter().map(values).collect();
                let mut column = || literal::array(rows.iter_mut().filter_map(Iterator::next));
                let arrays: Vec<_> =
                    (0..if as_arrays { width } else { 0 }).map(|_| column()).collect();
                let values: Vec<_> = match as_arrays {
                    true => arrays.iter().map(|array| Some(array.as_str())).collect(),
                    false => values(&group[0]).collect(),
                };
                pipeline.push(write, values.iter().copied().chain([Some(at)]));
                if let Some(check) = check {
                    pipeline.push(check, table.key_places().map(|at| values[at]).chain([Some(at)]));
                }
            }
        }
        Ok(())
    }
}

/// The values of the old row, then those of the new row.
fn values(change: &Change) -> impl Iterator<Item = Option<&str>> {
    change.old.iter().chain(&change.new.row).flatten().map(Option::as_deref)
}

impl Statements {
    /// Begins a new pipeline.
    pub(crate) fn begin(&mut self) {
        self.is_unsettled.clear();
    }

    /// Forgets a table whose columns may have changed.
    pub(crate) fn forget(&mut self, table: &Table) {
        self.prepared.retain(|(id, _), _| *id != table.id);
    }

    async fn get(
        &mut self,
        db: &mut Connection,
        table: &Table,
        operation: Operation,
        as_arrays: bool,
    ) -> Result<(Statement, Option<Statement>), Error> {
        let reads_keys = operation != Operation::Insert && self.is_unsettled(db, table).await?;
        let form = Form { operation, as_arrays, reads_keys };
        if let Some(prepared) = self.prepared.get(&(table.id, form)) {
            return Ok(*prepared);
        }
        let write = db.prepare(&write(table, form)).await?;
        let check = match operation {
            Operation::Insert if !table.is_keyless() => {
                Some(db.prepare(&unbury(table, as_arrays)).await?)
            }
            Operation::Insert | Operation::Update | Operation::Delete => None,
        };
        self.prepared.insert((table.id, form), (write, check));
        Ok((write, check))
    }

    async fn is_unsettled(&mut self, db: &mut Connection, table: &Table) -> Result<bool, Error> {
        if let Some(known) = self.is_unsettled.get(&table.id) {
            return Ok(*known);
        }
        let sql =
            format!("SELECT FROM {} WHERE kind IN ('parked', 'missing') LIMIT 1", table.keys());
        let is_unsettled = !db.query(&sql, &[]).await?.is_empty();
        self.is_unsettled.insert(table.id, is_unsettled);
        Ok(is_unsettled)
    }
}

/// The rows `c` with the columns `v1`, `v2`, … from as many parameters, and the SQL of their number.
fn source(columns: &[&Column], as_arrays: bool) -> (String, &'static str) {
    let each = |piece: &dyn Fn(usize, &str) -> String| {
        let pieces = columns.iter().zip(1..).map(|(column, n)| piece(n, &column.type_name));
        pieces.collect::<Vec<_>>().join(", ")
    };
    if !as_arrays {
        return (format!("(SELECT {}) c", each(&|n, of| format!("${n}::{of} AS v{n}"))), "1");
    }
    // In the select list, `unnest` stores no rows.
    let rows =
        format!("(SELECT {}) c", each(&|n, of| format!("unnest(${n}::text[])::{of} AS v{n}")));
    (rows, "cardinality($1::text[])")
}

/// The statement that changes rows. Parameters: the old row, the new row, the commit timestamp.
fn write(table: &Table, Form { operation, as_arrays, reads_keys }: Form) -> String {
    let (sql, scan, width) = (&table.sql, &table.scan, table.columns.len());
    let rows = if operation == Operation::Update { 2 } else { 1 };
    let columns: Vec<_> = table.columns.iter().cycle().take(rows * width).collect();
    let (source, count) = source(&columns, as_arrays);
    let at = format!("${}::bigint", columns.len() + 1);
    let first_row = table.each(|n, _| format!("c.v{n}"));
    // A commit timestamp is null for rows behind the horizon, and for rows of this transaction.
    let mut is_expected = format!(
        "{} AND {} AND record_image_eq(ROW({}), ROW({first_row}))
         AND (coalesce(pg_xact_commit_timestamp(t.xmin), quorate.saved_time(t.xmin))
             < quorate.moment({at})) IS NOT FALSE",
        table.each_key(" AND ", |_, n, column| format!("t.{} = c.v{n}", column.sql())),
        table.is_unchanged(),
        table.each(|_, column| format!("t.{}", column.sql())),
    );
    if reads_keys {
        is_expected += &format!(
            " AND NOT EXISTS (SELECT FROM {} k
                 WHERE {} AND (kind = 'parked' OR kind = 'missing' AND k.at >= {at}))",
            table.keys(),
            table.each_key(" AND ", |k, n, _| format!("k.key{k} = c.v{n}")),
        );
    }
    if reads_keys && table.may_have_twins() {
        is_expected += &format!(
            " AND NOT EXISTS (SELECT FROM quorate.twin
                 WHERE table_name = {} AND original = jsonb_build_array({}))",
            escape_literal(&table.name),
            table.each_key(", ", |_, n, _| format!("format('%s', c.v{n})")),
        );
    }
    let assignments = table.assignments(|n, _| format!("c.v{}", width + n));
    let done = match operation {
        Operation::Insert => {
            return format!(
                "INSERT INTO {sql} ({}) OVERRIDING SYSTEM VALUE SELECT {first_row} FROM {source}
                 WHERE {} AND {at} IS NOT NULL",
                table.each(|_, column| column.sql()),
                table.is_unchanged()
            );
        }
        Operation::Update if assignments.is_empty() => {
            format!("done AS (SELECT FROM {source} WHERE {at} IS NULL)")
        }
        Operation::Update => format!(
            "done AS (UPDATE {scan} t SET {assignments} FROM {source} WHERE {is_expected} RETURNING 1)"
        ),
        Operation::Delete => format!(
            "done AS (DELETE FROM {scan} t USING {source} WHERE {is_expected} RETURNING {}),
             tombstones AS ({})",
            table.each_key(", ", |k, _, column| format!("t.{} AS key{k}", column.sql())),
            table.bury("TABLE done")
        ),
    };
    format!("WITH {done} SELECT 1 / (count(*) = {count})::int FROM done")
}

/// The statement that follows an insert: it removes older tombstones, and fails at a newer one. Its
/// own snapshot sees a delete for which the insert has waited. Parameters: the key, the timestamp.
fn unbury(table: &Table, as_arrays: bool) -> String {
    let key: Vec<_> = table.key_places().map(|at| &table.columns[at]).collect();
    format!(
        "WITH gone AS (DELETE FROM {} k USING {} WHERE {}
             RETURNING kind = 'parked' OR coalesce(k.at, quorate.committed(k.xmin)) >= ${}::bigint AS blocks)
         SELECT 1 / (count(*) = 0)::int FROM gone WHERE blocks",
        table.keys(),
        source(&key, as_arrays).0,
        table.each_key(" AND ", |k, _, _| format!("k.key{k} = c.v{k}")),
        key.len() + 1
    )
}
