//! An exchanged table as the catalog describes it, and the pieces of SQL that name its columns.

use std::collections::BTreeMap;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use quorate_core::region::{Merge, TableRule};
use quorate_logical::{Connection, literal};
use serde::Deserialize;

use crate::Error;
use crate::home::json;
use crate::rules::conflict::Change;
use crate::rules::{Row, unique};

/// The values of a primary key, in the order of its index.
pub(crate) type Key = Vec<String>;

/// A table of this region: the result of `quorate.describe`.
#[derive(Debug, Deserialize)]
pub(crate) struct Table {
    pub(crate) id: u32,
    /// The name in the cluster document: `schema.table`, without quotes.
    pub(crate) name: String,
    /// The name in SQL.
    pub(crate) sql: String,
    /// The table in `FROM`: with its partitions, but without tables that inherit from it.
    pub(crate) scan: String,
    pub(crate) is_partitioned: bool,
    pub(crate) rule: TableRule,
    /// The columns whose values travel. Each region computes the generated ones.
    pub(crate) columns: Vec<Column>,
    /// The names of all columns, in the order of the table's row type.
    stored: Vec<String>,
    /// For each generated column: its expression and its name, as in a select list.
    pub(crate) generated: Vec<String>,
    key: Vec<String>,
    /// The names of former and of generated columns.
    dropped: Vec<String>,
    /// For each further unique key: the condition that a row collides with the row `candidate`.
    pub(crate) collisions: Vec<String>,
    /// The condition that a row may leave its region, if some rows must stay.
    pub(crate) travels: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Column {
    pub(crate) name: String,
    pub(crate) type_name: String,
    /// The type of an array's elements.
    pub(crate) element: Option<String>,
    is_collatable: bool,
    /// Whether PostgreSQL rejects updates of the column.
    pub(crate) is_fixed: bool,
    /// Whether a sequence gives integers to the column.
    pub(crate) is_serial: bool,
    /// The present and former names.
    names: Vec<String>,
    /// The value in rows of a peer that lacks the column.
    filler: Option<String>,
}

/// For each local column, its place among a peer's columns.
#[derive(Debug, Clone)]
pub(crate) struct Layout(Vec<Option<usize>>);

impl Layout {
    pub(crate) fn places(&self) -> impl Iterator<Item = Option<usize>> {
        self.0.iter().copied()
    }
}

impl Column {
    /// The name in SQL.
    pub(crate) fn sql(&self) -> String {
        escape_identifier(&self.name)
    }

    /// The clause that makes all regions sort the column alike, whatever their locales are.
    pub(crate) fn collate(&self) -> &'static str {
        if self.is_collatable { " COLLATE \"C\"" } else { "" }
    }
}

impl Table {
    /// The table of this name, if this region exchanges it.
    pub(crate) async fn find(db: &mut Connection, name: &str) -> Result<Option<Self>, Error> {
        // The names must have their schemas, even if a table's function has changed the search path.
        let sql = "SELECT quorate.describe(relid) FROM quorate.exchanged WHERE name = $1
                   AND pg_catalog.set_config('search_path', 'pg_catalog', true) IS NOT NULL";
        json(db, sql, &[Some(name)]).await
    }

    /// The table of tombstones, parked rows and versions. Its key is `key1`, `key2`, ….
    pub(crate) fn keys(&self) -> String {
        format!("quorate.keys_{}", self.id)
    }

    pub(crate) fn place(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|column| column.name == name)
    }

    /// Whether the table has no key. Regions then exchange only its inserts.
    pub(crate) fn is_keyless(&self) -> bool {
        self.key.is_empty()
    }

    /// The places of the primary key's columns.
    pub(crate) fn key_places(&self) -> impl Iterator<Item = usize> {
        self.key.iter().filter_map(|name| self.place(name))
    }

    pub(crate) fn key_of(&self, row: &Row) -> Key {
        self.key_places().map(|at| row[at].clone().unwrap_or_default()).collect()
    }

    pub(crate) fn changed_key(&self, change: &Change) -> Key {
        let row = change.old.as_ref().or(change.new.row.as_ref());
        row.map(|row| self.key_of(row)).unwrap_or_default()
    }

    /// The places of the key's columns whose values mean nothing: serial numbers and UUIDs.
    /// Rows with merged columns are never twins, because each has counted changes of its own.
    fn meaningless(&self) -> Vec<usize> {
        if !self.rule.merge.is_empty() {
            return Vec::new();
        }
        let is_generated = |column: &Column| column.is_serial || column.type_name == "uuid";
        self.key_places().filter(|at| is_generated(&self.columns[*at])).collect()
    }

    /// Whether a sequence may give a column of the key. An application can draw any number from one.
    pub(crate) fn may_draw_keys(&self) -> bool {
        let numbers = ["smallint", "integer", "bigint", "numeric"];
        let mut key = self.key_places().map(|at| &self.columns[at]);
        key.any(|column| column.is_serial || numbers.contains(&column.type_name.as_str()))
    }

    /// Whether two regions can store one fact under two keys, in rows that collide.
    pub(crate) fn may_have_twins(&self) -> bool {
        !self.collisions.is_empty() && !self.meaningless().is_empty()
    }

    pub(crate) fn are_twins(&self, one: &Row, other: &Row) -> bool {
        unique::are_twins(one, other, &self.meaningless())
    }

    /// The merged columns, with their places.
    pub(crate) fn merged(&self) -> impl Iterator<Item = (usize, Merge)> {
        self.rule.merge.iter().filter_map(|(name, merge)| Some((self.place(name)?, *merge)))
    }

    /// Joins a piece of SQL for each column: by its number from 1, and the column.
    pub(crate) fn each(&self, piece: impl Fn(usize, &Column) -> String) -> String {
        let pieces = self.columns.iter().zip(1..).map(|(column, n)| piece(n, column));
        pieces.collect::<Vec<_>>().join(", ")
    }

    /// Joins a piece of SQL for each key column: by its number in the key, its number in the row,
    /// both from 1, and the column.
    pub(crate) fn each_key(
        &self,
        between: &str,
        piece: impl Fn(usize, usize, &Column) -> String,
    ) -> String {
        let pieces = self.key_places().zip(1..).map(|(at, k)| piece(k, at + 1, &self.columns[at]));
        pieces.collect::<Vec<_>>().join(between)
    }

    /// `key1, key2, …`.
    pub(crate) fn key_names(&self) -> String {
        self.each_key(", ", |k, _, _| format!("key{k}"))
    }

    /// The assignments of an update, by the SQL of each column's value. Empty if there are none.
    pub(crate) fn assignments(&self, value: impl Fn(usize, &Column) -> String) -> String {
        let changeable = self.columns.iter().zip(1..).filter(|(column, _)| !column.is_fixed);
        let pieces =
            changeable.map(|(column, n)| format!("{} = {}", column.sql(), value(n, column)));
        pieces.collect::<Vec<_>>().join(", ")
    }

    /// The statement that gives keys tombstones with the version of the current transaction.
    pub(crate) fn bury(&self, keys: &str) -> String {
        format!(
            "INSERT INTO {0} ({1}, kind) SELECT *, 'deleted' FROM ({keys}) buried ON CONFLICT ({1})
             DO UPDATE SET (kind, xid, at, region, parked, because, stays)
                 = ('deleted', NULL, NULL, NULL, NULL, NULL, false)",
            self.keys(),
            self.key_names()
        )
    }

    /// The query for the parts of the row with the key `$1`, as JSON.
    pub(crate) fn parts(&self) -> String {
        format!(
            "SELECT jsonb_agg(jsonb_build_object('writer', writer, 'value', value, 'at',
                 coalesce(p.at, v.at), 'region', coalesce(p.region, v.region)) ORDER BY writer COLLATE \"C\")
             FROM quorate.part p, quorate.version(p.xmin) v WHERE table_name = {} AND p.key = $1",
            escape_literal(&self.name)
        )
    }

    /// A true condition that PostgreSQL rejects once the table has further columns. A statement that
    /// was prepared before would leave their values as they are.
    pub(crate) fn is_unchanged(&self) -> String {
        format!(
            "(true OR ROW({})::{} IS NULL)",
            vec!["NULL"; self.stored.len()].join(", "),
            self.sql
        )
    }

    /// Matches a peer's columns with the local ones, by their present or former names.
    pub(crate) fn layout(&self, theirs: &[impl AsRef<str>]) -> Result<Layout, Error> {
        let has = |names: &[String], name: &str| names.iter().any(|known| known == name);
        for name in theirs.iter().map(AsRef::as_ref) {
            if !has(&self.dropped, name) && !self.columns.iter().any(|c| has(&c.names, name)) {
                return Err(Error::Refused(format!(
                    "table {} lacks the column {name:?} here: make the same schema change in this \
                     region",
                    self.name
                )));
            }
        }
        let place = |c: &Column| theirs.iter().position(|name| has(&c.names, name.as_ref()));
        Ok(Layout(self.columns.iter().map(place).collect()))
    }

    /// The layout of local rows.
    pub(crate) fn own_layout(&self) -> Layout {
        let place = |column: &Column| self.stored.iter().position(|name| *name == column.name);
        Layout(self.columns.iter().map(place).collect())
    }

    /// A row as a value of the table's type. Its generated columns are null.
    pub(crate) fn record(&self, row: &Row) -> String {
        let value = |name: &String| self.place(name).and_then(|at| row[at].clone());
        literal::record(&self.stored.iter().map(value).collect())
    }

    /// Reads a value of the table's type, whose columns have this layout.
    pub(crate) fn read_record(&self, layout: &Layout, record: &str) -> Option<Row> {
        let mut values = literal::parse_record(record)?;
        self.row(layout, |at| values.get_mut(at).map(Option::take))
    }

    /// A local row from a peer's values. `None` if `value` has none for one of the peer's places.
    pub(crate) fn row(
        &self,
        layout: &Layout,
        mut value: impl FnMut(usize) -> Option<Option<String>>,
    ) -> Option<Row> {
        let cell = |(column, place): (&Column, &Option<usize>)| match place {
            Some(place) => value(*place),
            None => Some(column.filler.clone()),
        };
        self.columns.iter().zip(&layout.0).map(cell).collect()
    }

    /// A row as a JSON object of texts, for `quorate.conflict` and `quorate.parked`.
    pub(crate) fn row_json(&self, row: &Row) -> String {
        let named = self.columns.iter().map(|column| &column.name).zip(row);
        serde_json::json!(named.collect::<BTreeMap<_, _>>()).to_string()
    }

    /// Reads the result of [`Self::row_json`], also after schema changes.
    pub(crate) fn named_row(&self, named: BTreeMap<String, Option<String>>) -> Result<Row, Error> {
        let (names, mut values): (Vec<_>, Vec<_>) = named.into_iter().unzip();
        let row = self.row(&self.layout(&names)?, |at| values.get_mut(at).map(Option::take));
        row.ok_or_else(|| Error::Unreadable(format!("a stored row of {}", self.name)))
    }
}

/// A key as a JSON array of texts.
pub(crate) fn key_json(key: &[String]) -> String {
    serde_json::json!(key).to_string()
}
