//! Locks, reads and writes one key of a table, within a transaction that has the turn.
//!
//! A key without a row has no row lock, so a local insert may be committing unseen. If its version is
//! older than a tombstone that is written meanwhile, [`Locked::settle`] deletes the row later.

use std::collections::BTreeMap;

use quorate_core::Because;
use quorate_logical::Connection;
use serde::Deserialize;

use super::conflicts::Record;
use super::twins;
use crate::Error;
use crate::home::{json, single};
use crate::rules::unique::{self, Placement};
use crate::rules::{Row, State, Version};
use crate::schema::{Column, Key, Table};

const UNIQUE_VIOLATION: &str = "23505";
/// Errors that depend on a row's values: data, constraints, limits, and `RAISE`. A constraint's
/// function may also fail otherwise, or miss a right, a function, a table or a type.
const ERRORS_OF_ROWS: [&str; 13] =
    ["22", "23", "54", "P0", "20", "21", "2F", "38", "39", "42501", "42883", "42P01", "42704"];

/// A key that is locked until the transaction ends. The holder must call [`Self::store`] or
/// [`Self::leave`].
pub(crate) struct Locked<'a> {
    pub(crate) table: &'a Table,
    pub(crate) key: Key,
    /// The newest change, whether visible, parked or a delete.
    pub(crate) state: State,
    /// The visible row, with its `xmin`.
    visible: Option<(String, Row)>,
    /// The `kind` of the key's record in [`Table::keys`], if the record holds.
    kind: Option<String>,
}

/// A key's record in [`Table::keys`].
#[derive(Deserialize)]
struct Stored {
    kind: String,
    /// Whether the record was written for the visible row, or for its absence.
    matches: bool,
    #[serde(flatten)]
    version: Version,
    parked: Option<BTreeMap<String, Option<String>>>,
}

impl<'a> Locked<'a> {
    pub(crate) async fn new(
        db: &mut Connection,
        table: &'a Table,
        key: Key,
    ) -> Result<Self, Error> {
        let mut this = Self { table, key, state: State::default(), visible: None, kind: None };
        let select = format!(
            "SELECT t.xmin, {} FROM {} t WHERE {} AND {} FOR NO KEY UPDATE",
            table.each(|_, column| format!("t.{}", column.sql())),
            table.scan,
            this.row_has_key(),
            table.is_unchanged()
        );
        if let Some(mut row) = db.query(&select, &this.values(&[])).await?.pop() {
            this.visible = Some((row.remove(0).unwrap_or_default(), row));
        } else {
            // Local deletes wait for this lock. The false condition locks without changing `xmin`.
            let lock = format!(
                "INSERT INTO {} ({names}, kind) VALUES ({}, 'locked')
                 ON CONFLICT ({names}) DO UPDATE SET kind = 'locked' WHERE false",
                table.keys(),
                this.parameters(),
                names = table.key_names(),
            );
            db.defer(&lock, &this.values(&[])).await?;
        }
        let read = format!(
            "SELECT json_build_array(r, (
                 SELECT json_build_object('kind', kind, 'matches', xid IS NOT DISTINCT FROM {xmin},
                     'at', coalesce(k.at, v.at), 'region', coalesce(k.region, v.region), 'parked', parked)
                 FROM {} k, quorate.version(k.xmin) v WHERE {}))
             FROM quorate.version({xmin}) r",
            table.keys(),
            this.record_has_key(),
            xmin = format!("${}::xid", this.key.len() + 1),
        );
        let (version, stored): (Version, Option<Stored>) =
            json(db, &read, &this.values(&[this.xmin()])).await?;
        let row = this.visible.as_ref().map(|(_, row)| row.clone());
        let holds = |s: &Stored| s.matches || s.kind != "version" && s.version > version;
        this.state = match stored.filter(holds) {
            None => State { version, row },
            Some(Stored { kind, version, parked, .. }) => {
                let parked = parked.map(|named| table.named_row(named)).transpose()?;
                let row = if kind == "version" { row } else { parked };
                this.kind = Some(kind);
                State { version, row }
            }
        };
        Ok(this)
    }

    /// Ends without a change.
    pub(crate) async fn leave(self, db: &mut Connection) -> Result<(), Error> {
        if self.is("locked") {
            self.remove_record(db, "kind = 'locked'").await?;
        }
        Ok(())
    }

    /// Makes a parked row visible if it fits now, and deletes a row that is older than its tombstone.
    pub(crate) async fn settle(self, db: &mut Connection) -> Result<(), Error> {
        let state = self.state.clone();
        if self.is("parked") && twins::is_marked(db, &self).await? {
            return Ok(());
        }
        if self.is("parked") || state.row.is_none() && self.visible.is_some() {
            if state.row.is_none() {
                let because = Because::new("latest", "the delete is later than the insert");
                let lost =
                    State { row: self.visible.clone().map(|(_, row)| row), ..State::default() };
                let record = Record::new("delete_origin_differs", true, because, &lost, &state);
                record.insert(db, self.table, &self.key).await?;
            }
            return self.store(db, &state).await;
        }
        if self.kind.is_none() {
            // A local insert has replaced the parked row or the tombstone.
            return self.remove_record(db, "kind IN ('parked', 'missing')").await;
        }
        self.leave(db).await
    }

    /// Gives the key a new state. A row that cannot become visible is parked.
    pub(crate) async fn store(self, db: &mut Connection, state: &State) -> Result<(), Error> {
        if state.row.as_ref() != self.visible_row() || self.is("parked") {
            twins::release(db, &self, &state.version).await?;
        }
        let Some(row) = &state.row else {
            self.delete_visible(db).await?;
            let kind = if self.visible.is_some() { "deleted" } else { "missing" };
            return self.write_record(db, kind, None, state, None).await;
        };
        db.defer("SAVEPOINT key", &[]).await?;
        match self.place(db, state, row).await {
            Ok(()) => Ok(db.defer("RELEASE key", &[]).await?),
            // A local transaction has taken the key or a unique value meanwhile.
            Err(Error::Sql { code, .. }) if code == UNIQUE_VIOLATION => Err(Error::Busy),
            Err(Error::Sql { code, message })
                if ERRORS_OF_ROWS.iter().any(|c| code.starts_with(c)) =>
            {
                db.batch("ROLLBACK TO key; RELEASE key").await?;
                let because = Because::new("parked", format!("{message} ({code})"));
                self.park(db, state, self.xmin(), ("apply_error", because), &self.state).await
            }
            Err(other) => Err(other),
        }
    }

    async fn place(&self, db: &mut Connection, state: &State, row: &Row) -> Result<(), Error> {
        let mut others = Vec::new();
        for (key, is_smaller) in self.collisions(db, row).await? {
            others.push((Locked::new(db, self.table, key).await?, is_smaller));
        }
        let collision = || ("unique_key", unique::explain());
        if let Placement::Parked(at) = unique::place(others.iter().map(|(_, smaller)| *smaller)) {
            self.delete_visible(db).await?;
            let original = &others[at].0;
            twins::mark(db, (self, state), &original.key, original.visible_row()).await?;
            return self.park(db, state, None, collision(), &original.state).await;
        }
        for (other, _) in others {
            other.delete_visible(db).await?;
            twins::mark(db, (&other, &other.state), &self.key, Some(row)).await?;
            other.park(db, &other.state, None, collision(), state).await?;
        }
        let xmin = self.write_visible(db, row).await?;
        if self.is("parked") {
            let because = Because::new("parked", "the parked row fits now, and is visible again");
            let before = State { row: self.visible_row().cloned(), ..State::default() };
            Record::new("unparked", true, because, &before, state)
                .insert(db, self.table, &self.key)
                .await?;
        }
        self.write_record(db, "version", xmin.as_deref(), state, None).await
    }

    /// Parks a state, and records the conflict with the state that stays visible.
    async fn park(
        &self,
        db: &mut Connection,
        state: &State,
        xmin: Option<&str>,
        (kind, because): (&'static str, Because),
        visible: &State,
    ) -> Result<(), Error> {
        let is_known = self.is("parked") && *state == self.state;
        if !is_known || xmin != self.xmin() {
            self.write_record(db, "parked", xmin, state, Some(&because.sentence)).await?;
        }
        if !is_known {
            Record::new(kind, false, because, visible, state)
                .insert(db, self.table, &self.key)
                .await?;
        }
        Ok(())
    }

    /// Locks the other visible rows that share a unique value with a row. Returns their keys, and
    /// whether each is the smaller one.
    async fn collisions(&self, db: &mut Connection, row: &Row) -> Result<Vec<(Key, bool)>, Error> {
        let table = self.table;
        if table.collisions.is_empty() {
            return Ok(Vec::new());
        }
        let own = table.each_key(", ", |_, n, column| format!("${n}::{}", column.type_name));
        let sql = format!(
            "WITH candidate AS (SELECT *{} FROM (SELECT {}) given)
             SELECT {}, ({}) < ({own}) FROM {} t WHERE (({})) AND ({}) <> ({own}) FOR UPDATE OF t",
            table.generated.iter().flat_map(|column| [", ", column]).collect::<String>(),
            table.each(|n, column| format!("${n}::{} AS {}", column.type_name, column.sql())),
            table.each_key(", ", |_, _, column| format!("t.{}", column.sql())),
            table.each_key(", ", |_, _, column| format!("t.{}{}", column.sql(), column.collate())),
            table.scan,
            table.collisions.join(") OR ("),
            table.each_key(", ", |_, _, column| format!("t.{}", column.sql())),
        );
        let found = |mut row: Row| {
            let is_smaller = row.pop().flatten().is_some_and(|is| is == "t");
            (row.into_iter().flatten().collect(), is_smaller)
        };
        Ok(db.query(&sql, &texts(row)).await?.into_iter().map(found).collect())
    }

    /// Inserts or updates the visible row. Returns its `xmin`.
    pub(crate) async fn write_visible(
        &self,
        db: &mut Connection,
        row: &Row,
    ) -> Result<Option<String>, Error> {
        let table = self.table;
        let value = |n: usize, column: &Column| format!("${n}::{}", column.type_name);
        let sql = match (&self.visible, table.assignments(value)) {
            (Some((xmin, _)), assignments) if assignments.is_empty() => {
                return Ok(Some(xmin.clone()));
            }
            (Some(_), assignments) => format!(
                "UPDATE {} SET {assignments} WHERE {} RETURNING xmin",
                table.scan,
                table.each_key(" AND ", |_, n, c| format!("{} = {}", c.sql(), value(n, c)))
            ),
            (None, _) => format!(
                "INSERT INTO {} ({}) OVERRIDING SYSTEM VALUE VALUES ({}) RETURNING {}",
                table.sql,
                table.each(|_, column| column.sql()),
                table.each(value),
                // PostgreSQL cannot always return a system column of a row that it has routed.
                if table.is_partitioned { "NULL" } else { "xmin" }
            ),
        };
        let xmin = single(db.query(&sql, &texts(row)).await?);
        if xmin.is_some() || !table.is_partitioned {
            return Ok(xmin);
        }
        let read = format!("SELECT t.xmin FROM {} t WHERE {}", table.scan, self.row_has_key());
        Ok(single(db.query(&read, &self.values(&[])).await?))
    }

    pub(crate) async fn delete_visible(&self, db: &mut Connection) -> Result<(), Error> {
        if self.visible.is_some() {
            let sql = format!("DELETE FROM {} t WHERE {}", self.table.scan, self.row_has_key());
            db.query(&sql, &self.values(&[])).await?;
        }
        Ok(())
    }

    async fn write_record(
        &self,
        db: &mut Connection,
        kind: &str,
        xmin: Option<&str>,
        state: &State,
        because: Option<&str>,
    ) -> Result<(), Error> {
        let (table, n) = (self.table, self.key.len());
        let parked = state.row.as_ref().filter(|_| kind == "parked");
        let row = format!("${}::text", n + 7);
        let literal = parked.filter(|_| table.travels.is_some()).map(|row| table.record(row));
        let sql = format!(
            "INSERT INTO {keys} VALUES ({key}, {values}, EXISTS (
                 SELECT FROM (SELECT ({row}::{sql}).*) t WHERE {row} IS NOT NULL AND NOT ({travels})))
             ON CONFLICT ({names}) DO UPDATE SET (kind, xid, at, region, parked, because, stays) = (
                 excluded.kind, excluded.xid, excluded.at, excluded.region, excluded.parked,
                 excluded.because, excluded.stays)",
            keys = table.keys(),
            key = self.parameters(),
            values = (n + 1..=n + 6).map(|n| format!("${n}")).collect::<Vec<_>>().join(", "),
            sql = table.sql,
            travels = table.travels.as_deref().unwrap_or("true"),
            names = table.key_names(),
        );
        let (at, parked) = (state.version.at.to_string(), parked.map(|row| table.row_json(row)));
        let region = Some(state.version.region.as_str());
        let more =
            [Some(kind), xmin, Some(&at), region, parked.as_deref(), because, literal.as_deref()];
        db.defer(&sql, &self.values(&more)).await?;
        Ok(())
    }

    async fn remove_record(&self, db: &mut Connection, only: &str) -> Result<(), Error> {
        let sql =
            format!("DELETE FROM {} WHERE {} AND {only}", self.table.keys(), self.record_has_key());
        db.defer(&sql, &self.values(&[])).await?;
        Ok(())
    }

    /// Whether the key has a parked row, and no visible one.
    pub(crate) fn is_only_parked(&self) -> bool {
        self.is("parked") && self.visible.is_none()
    }

    pub(crate) fn visible_row(&self) -> Option<&Row> {
        self.visible.as_ref().map(|(_, row)| row)
    }

    fn is(&self, kind: &str) -> bool {
        self.kind.as_deref() == Some(kind)
    }

    fn xmin(&self) -> Option<&str> {
        self.visible.as_ref().map(|(xmin, _)| xmin.as_str())
    }

    /// The key as the first parameters, and further ones.
    fn values<'v>(&'v self, more: &[Option<&'v str>]) -> Vec<Option<&'v str>> {
        self.key.iter().map(|value| Some(value.as_str())).chain(more.iter().copied()).collect()
    }

    fn parameters(&self) -> String {
        self.table.each_key(", ", |k, _, column| format!("${k}::{}", column.type_name))
    }

    fn row_has_key(&self) -> String {
        let key = self.table.each_key(", ", |_, _, column| format!("t.{}", column.sql()));
        format!("({key}) = ({})", self.parameters())
    }

    fn record_has_key(&self) -> String {
        format!("({}) = ({})", self.table.key_names(), self.parameters())
    }
}

fn texts(row: &Row) -> Vec<Option<&str>> {
    row.iter().map(Option::as_deref).collect()
}
