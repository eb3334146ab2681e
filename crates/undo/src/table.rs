//! A table's definition, as far as its rows and their way to another server depend on it.

use quorate_sql::Session;
use serde::Deserialize;

use crate::Error;

const DESCRIBE: &str = include_str!("table.sql");

/// A table. All names but `label` and `login` are quoted.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Table {
    pub(crate) oid: u32,
    /// With its schema.
    pub(crate) name: String,
    /// `relkind`.
    pub(crate) kind: char,
    pub(crate) owner: String,
    /// The owner's name for a login.
    pub(crate) login: String,
    pub(crate) columns: Vec<Column>,
    /// The primary key, or else a unique index on columns that are never null. Empty if there is none.
    pub(crate) key: Vec<KeyColumn>,
    pub(crate) is_unlogged: bool,
    pub(crate) has_row_security: bool,
    pub(crate) forces_row_security: bool,
    /// Whether the plan of a read may run functions that are not PostgreSQL's own.
    pub(crate) has_code_in_reads: bool,
    /// Whether a write may.
    pub(crate) has_code_in_writes: bool,
    /// Why `session_replication_role` would not give a change of its rows the wanted effect.
    pub(crate) hindrances: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct Column {
    pub(crate) number: i16,
    pub(crate) name: String,
    pub(crate) label: String,
    pub(crate) type_name: String,
    pub(crate) collation: Option<String>,
    pub(crate) is_generated: bool,
    /// Whether it is `GENERATED ALWAYS AS IDENTITY`, so that no `UPDATE` can set it.
    pub(crate) is_identity: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct KeyColumn {
    pub(crate) number: i16,
    /// The equality of its index, as `OPERATOR(…)`.
    pub(crate) equals: String,
}

impl Table {
    /// `None` if the database has no relation with this OID.
    pub(crate) async fn of(db: &Session, oid: u32) -> Result<Option<Self>, Error> {
        Ok(db.value(DESCRIBE, &[&oid.to_string()]).await?)
    }

    /// A column's place in an image, from 1.
    pub(crate) fn place(&self, number: i16) -> usize {
        self.columns.iter().position(|column| column.number == number).map_or(0, |at| at + 1)
    }

    /// The columns, each with its place in an image.
    pub(crate) fn places(&self) -> impl Iterator<Item = (usize, &Column)> {
        (1..).zip(&self.columns)
    }

    /// The image of the row `t`: an array with the text of each value.
    pub(crate) fn image(&self) -> String {
        image(self.columns.iter())
    }
}

/// The image of these columns of the row `t`.
pub(crate) fn image<'a>(columns: impl Iterator<Item = &'a Column>) -> String {
    format!("ARRAY[{}]::text[]", join(columns.map(|column| text(&column.name)), ", "))
}

/// The text of a column of the row `t`. Unlike a cast, `format` can run no function of a user.
pub(crate) fn text(column: &str) -> String {
    format!(
        r#"(CASE WHEN num_nulls(t.{column}) = 0 THEN format('%s', t.{column}) END COLLATE "C")"#
    )
}

pub(crate) fn join(parts: impl IntoIterator<Item = String>, separator: &str) -> String {
    Vec::from_iter(parts).join(separator)
}
