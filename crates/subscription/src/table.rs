//! The tables that a stream carries. A partitioned table counts as its partitions.

use quorate_core::copies::ChosenTable;
use quorate_sql::{Error, OwnerSession, Session};
use serde::Deserialize;

/// Whether the schema `n` is a user's. Quorate's own tables belong to one cluster.
pub const USERS: &str =
    "n.nspname !~ '^(pg_|information_schema$|quorate$|quorate_copy_|quorate_upgrade$)'";

/// The chosen tables of `$1` with their descendants, or all relations if none is chosen.
pub const CHOSEN: &str = "
    WITH RECURSIVE chosen (oid, filter) AS (
        SELECT (it ->> 'name')::regclass::oid, it ->> 'filter' FROM json_array_elements($1::json) it
        UNION SELECT oid, NULL FROM pg_class WHERE $1 = '[]' AND oid >= 16384
        UNION SELECT inhrelid, filter FROM chosen JOIN pg_inherits ON inhparent = oid)";

const DESCRIBE: &str = "
    SELECT json_build_object('name', c.oid::regclass::text, 'filter', filter, 'identity', CASE relreplident
            WHEN 'f' THEN 'FULL' WHEN 'n' THEN 'NOTHING' WHEN 'd' THEN 'DEFAULT'
            ELSE coalesce('USING INDEX ' || (SELECT quote_ident(relname) FROM pg_class WHERE oid = i.indexrelid), 'NOTHING') END,
        'has_identity', relreplident = 'f' OR relreplident <> 'n' AND i.indexrelid IS NOT NULL AND filter IS NULL,
        'is_of_extension', EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e')),
        'has_positions', c.reltype IN (
            WITH RECURSIVE parts (part, whole) AS (
                SELECT typelem, oid FROM pg_type UNION ALL SELECT typbasetype, oid FROM pg_type
                UNION ALL SELECT atttypid, reltype FROM pg_attribute JOIN pg_class ON oid = attrelid WHERE reltype <> 0
                UNION ALL SELECT rngsubtype, rngtypid FROM pg_range
                UNION ALL SELECT rngtypid, (to_jsonb(r) ->> 'rngmultitypid')::oid FROM pg_range r WHERE to_jsonb(r) ? 'rngmultitypid'
            ), holders (id) AS (SELECT 'pg_lsn'::regtype::oid UNION SELECT whole FROM holders JOIN parts ON part = id)
            TABLE holders),
        'columns', ARRAY(SELECT json_build_object('name', quote_ident(attname), 'type_name', format_type(atttypid, atttypmod),
                'is_key', coalesce(attnum = ANY (i.indkey[:i.indnkeyatts - 1]), false), 'is_generated', attgenerated <> '')
            FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum))
    FROM chosen JOIN pg_class c USING (oid) JOIN pg_namespace n ON n.oid = relnamespace
        LEFT JOIN pg_index i ON indrelid = c.oid AND indimmediate AND indisvalid
            AND CASE relreplident WHEN 'i' THEN indisreplident ELSE indisprimary END
    WHERE relkind = 'r' AND relpersistence::text = $2";

/// A table with rows of its own.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Table {
    /// Its schema and name, quoted for SQL.
    pub name: String,
    /// The condition for the rows that travel.
    pub filter: Option<String>,
    /// Whether an extension has created it.
    pub is_of_extension: bool,
    /// Its `REPLICA IDENTITY`.
    pub identity: String,
    /// Whether PostgreSQL would still allow updates if the table were published as it is.
    pub has_identity: bool,
    /// Whether its rows can hold a `pg_lsn`, also within another type.
    pub has_positions: bool,
    pub columns: Vec<Column>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Column {
    /// Quoted for SQL.
    pub name: String,
    pub type_name: String,
    pub is_key: bool,
    pub is_generated: bool,
}

impl Table {
    /// The chosen tables of a database, or all of them if none is chosen.
    ///
    /// # Errors
    /// [`Error::Sql`] if a chosen one does not exist.
    pub async fn list(db: &Session, chosen: &[ChosenTable]) -> Result<Vec<Self>, Error> {
        Self::with_persistence(db, chosen, "p").await
    }

    /// The same for unlogged tables, whose rows do not travel.
    ///
    /// # Errors
    /// As [`Self::list`].
    pub async fn unlogged(db: &Session, chosen: &[ChosenTable]) -> Result<Vec<Self>, Error> {
        Self::with_persistence(db, chosen, "u").await
    }

    async fn with_persistence(
        db: &Session,
        chosen: &[ChosenTable],
        letter: &str,
    ) -> Result<Vec<Self>, Error> {
        let sql = format!("{CHOSEN} {DESCRIBE} AND {USERS} ORDER BY nspname, relname");
        db.list(&sql, &[&json(chosen), letter]).await
    }

    pub fn names(tables: &[Self]) -> Vec<String> {
        tables.iter().map(|table| table.name.clone()).collect()
    }

    /// The columns whose values travel.
    pub fn stored(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|column| !column.is_generated)
    }

    /// The columns that identify a row. None if the table has no key.
    pub fn key(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|column| column.is_key)
    }

    /// The rows that travel, as what follows `FROM`.
    pub(crate) fn rows(&self, side: &OwnerSession<'_>) -> String {
        format!("ONLY {} WHERE ({})", side.table(), self.condition())
    }

    /// The condition for the rows that travel.
    pub fn condition(&self) -> &str {
        self.filter.as_deref().unwrap_or("true")
    }

    /// Whether a database has a row in it that meets a condition.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn has_row(&self, db: &Session, condition: &str) -> Result<bool, Error> {
        let side = db.as_owner_of(&self.name).await?;
        let query = format!("SELECT 1 FROM ONLY {} WHERE ({condition}) LIMIT 1", side.table());
        let found = side.list::<u8>(&query, "").await;
        side.end().await?;
        Ok(!found?.is_empty())
    }
}

/// A parameter that a statement reads as JSON.
pub fn json(value: &(impl serde::Serialize + ?Sized)) -> String {
    serde_json::json!(value).to_string()
}

/// One piece of SQL for each column and its number, with commas in between.
pub fn each<'a>(
    columns: impl Iterator<Item = &'a Column>,
    sql: impl Fn(usize, &Column) -> String,
) -> String {
    columns.enumerate().map(|(at, column)| sql(at, column)).collect::<Vec<_>>().join(", ")
}
