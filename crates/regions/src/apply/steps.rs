//! Turns a peer's `pgoutput` messages into changes of local tables.

use std::collections::HashMap;
use std::sync::Arc;

use quorate_logical::Connection;
use quorate_logical::pgoutput::{self, Message, Relation, Value};

use super::twins::Discard;
use crate::Error;
use crate::error::from_json;
use crate::rules::conflict::Change;
use crate::rules::merge::Part;
use crate::rules::{Row, State, Version};
use crate::schema::{Key, Layout, Table};

/// The peer's tables, by its IDs.
#[derive(Clone, Default)]
pub(super) struct Relations(HashMap<u32, Target>);

#[derive(Clone)]
enum Target {
    Table(Arc<Table>, Layout),
    /// A table of Quorate: its name, and its columns.
    Own(String, Vec<String>),
    /// Neither region exchanges the table any more.
    Nothing,
}

/// The local effect of a message.
pub(super) enum Step {
    Change(Arc<Table>, Change),
    Part(KeyPart),
    Discard(Discard),
    Heartbeat { received: String, rules: String },
}

/// A part of a row's merged columns.
pub(super) struct KeyPart {
    pub(super) table: String,
    pub(super) key: Key,
    pub(super) part: Part,
}

pub(super) fn parse(data: &[u8]) -> Result<Message<'_>, Error> {
    Message::parse(data).map_err(|error| Error::Unreadable(format!("the stream ({error})")))
}

impl Relations {
    /// Finds the local table for a peer's table.
    pub(super) async fn add(
        &mut self,
        db: &mut Connection,
        theirs: &Relation<'_>,
    ) -> Result<Option<Arc<Table>>, Error> {
        let table =
            Table::find(db, &format!("{}.{}", theirs.schema, theirs.name)).await?.map(Arc::new);
        let target = match &table {
            Some(table) => Target::Table(Arc::clone(table), table.layout(&theirs.columns)?),
            None if theirs.schema == "quorate" => {
                Target::Own(theirs.name.into(), theirs.columns.iter().map(|&c| c.into()).collect())
            }
            None => Target::Nothing,
        };
        self.0.insert(theirs.id, target);
        Ok(table)
    }

    /// The steps of a message in a transaction with this version.
    pub(super) fn steps(
        &self,
        message: Message<'_>,
        version: &Version,
    ) -> Result<Vec<Step>, Error> {
        let (id, old, new) = match message {
            Message::Insert { table, new } => (table, None, Some(new)),
            Message::Update { table, old, new } => (table, Some(old), Some(new)),
            Message::Delete { table, old } => (table, Some(old), None),
            Message::Truncate => return Err(Error::Unreadable("a TRUNCATE in the stream".into())),
            _ => return Ok(Vec::new()),
        };
        let (table, layout) = match self.0.get(&id) {
            Some(Target::Table(table, layout)) => (table, layout),
            Some(Target::Own(name, columns)) => return own(name, columns, new, version),
            Some(Target::Nothing) => return Ok(Vec::new()),
            None => {
                return Err(Error::Unreadable(
                    "a row that arrived before its table's definition".into(),
                ));
            }
        };
        let lacking = || Error::Unreadable(format!("a whole row of {}", table.name));
        let old = old.map(|old| old.ok_or_else(lacking)).transpose()?;
        // Unchanged large values come from the peer's old row, not from the local row: the winning
        // row must be the same in all regions.
        let local = |row: &pgoutput::Row<'_>| {
            let value = |at: usize| match row.get(at)? {
                Value::Unchanged => text(old.as_ref()?.get(at)?),
                value => text(value),
            };
            table.row(layout, value).ok_or_else(lacking)
        };
        let (before, after) =
            (old.as_ref().map(local).transpose()?, new.as_ref().map(local).transpose()?);
        let step = |old: Option<Row>, row: Option<Row>| {
            let new = State { version: version.clone(), row };
            Step::Change(Arc::clone(table), Change { old, new })
        };
        let is_moved = |(old, new): (&Row, &Row)| table.key_places().any(|at| old[at] != new[at]);
        Ok(match before.as_ref().zip(after.as_ref()).is_some_and(is_moved) {
            true => vec![step(before, None), step(None, after)],
            false => vec![step(before, after)],
        })
    }
}

fn text(value: &Value<'_>) -> Option<Option<String>> {
    match value {
        Value::Null => Some(None),
        Value::Text(text) => Some(Some((*text).to_owned())),
        Value::Unchanged => None,
    }
}

/// The step for a new row of one of Quorate's tables. Each region deletes old parts by itself.
fn own(
    table: &str,
    columns: &[String],
    new: Option<pgoutput::Row<'_>>,
    version: &Version,
) -> Result<Vec<Step>, Error> {
    let Some(new) = new else { return Ok(Vec::new()) };
    let get = |name: &str| {
        let value = columns.iter().position(|column| column == name).and_then(|at| new.get(at));
        let lacking = || Error::Unreadable(format!("quorate.{table}.{name}"));
        value.and_then(text).flatten().ok_or_else(lacking)
    };
    Ok(match table {
        "heartbeat" => vec![Step::Heartbeat { received: get("received")?, rules: get("rules")? }],
        "part" => vec![Step::Part(KeyPart {
            table: get("table_name")?,
            key: from_json(Some(&get("key")?))?,
            part: Part {
                writer: get("writer")?,
                value: from_json(Some(&get("value")?))?,
                version: version.clone(),
            },
        })],
        "discarded" => vec![Step::Discard(Discard {
            table: get("table_name")?,
            key: from_json(Some(&get("key")?))?,
            version: Version { at: from_json(Some(&get("at")?))?, region: get("region")? },
        })],
        _ => Vec::new(),
    })
}
