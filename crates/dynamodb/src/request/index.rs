//! The definitions of secondary indexes in `CreateTable` and `UpdateTable`.

use super::json::Node;
use super::parameters::{Parameters, missing};
use super::table::{key_name, schema, units};
use crate::error::{Error, reject};
use crate::table::{Index, KeyAttribute, checked_name};

/// A change of a global index.
#[derive(Debug, Clone, PartialEq)]
pub enum IndexUpdate {
    Create(Index),
    Delete(String),
    /// New capacity units for reads and writes.
    Throughput(String, (u64, u64)),
}

/// The indexes of a new table.
pub(super) fn all(
    parameters: &mut Parameters<'_>,
    definitions: &[KeyAttribute],
) -> Result<Vec<Index>, Error> {
    let mut indexes = Vec::new();
    for (name, local) in [("GlobalSecondaryIndexes", false), ("LocalSecondaryIndexes", true)] {
        let is_given = parameters.has(name);
        let read = parameters
            .objects(name, |p| index(p, definitions, local).map_err(|e| e.within(name)))?;
        if is_given && read.is_empty() {
            reject!("{name} is empty: omit the parameter instead");
        }
        indexes.extend(read);
    }
    Ok(indexes)
}

/// One element of `GlobalSecondaryIndexUpdates`.
pub(super) fn update(
    parameters: &mut Parameters<'_>,
    definitions: &[KeyAttribute],
) -> Result<IndexUpdate, Error> {
    let create = parameters.object("Create", |p| index(p, definitions, false))?;
    let delete = parameters.object("Delete", |p| p.required("IndexName", name))?;
    let update = parameters.object("Update", |p| {
        Ok((
            p.required("IndexName", name)?,
            units(p)?.ok_or_else(|| missing("ProvisionedThroughput"))?,
        ))
    })?;
    match (create, delete, update) {
        (Some(index), None, None) => Ok(IndexUpdate::Create(Index { backfilling: true, ..index })),
        (None, Some(name), None) => Ok(IndexUpdate::Delete(name)),
        (None, None, Some((name, units))) => Ok(IndexUpdate::Throughput(name, units)),
        _ => reject!("each of GlobalSecondaryIndexUpdates needs one of Create, Delete and Update"),
    }
}

pub(super) fn name(node: Node<'_>, parameter: &str) -> Result<String, Error> {
    checked_name("index", &node.text(parameter)?)
}

fn index(
    parameters: &mut Parameters<'_>,
    definitions: &[KeyAttribute],
    local: bool,
) -> Result<Index, Error> {
    Ok(Index {
        name: parameters.required("IndexName", name)?,
        schema: schema(parameters, definitions)?,
        local,
        included: parameters
            .object("Projection", included)?
            .ok_or_else(|| missing("Projection"))?,
        throughput: if local { None } else { units(parameters)? },
        backfilling: false,
    })
}

fn included(parameters: &mut Parameters<'_>) -> Result<Option<Vec<String>>, Error> {
    const NAMES: &str = "NonKeyAttributes";
    let kind = parameters.choice("ProjectionType", &["ALL", "KEYS_ONLY", "INCLUDE"])?;
    match (kind.ok_or_else(|| missing("ProjectionType"))?, parameters.optional(NAMES, Node::array)?)
    {
        ("ALL", None) => Ok(None),
        ("KEYS_ONLY", None) => Ok(Some(Vec::new())),
        ("INCLUDE", Some(names)) if !names.is_empty() => {
            names.into_iter().map(|node| key_name(node, NAMES).map(Some)).collect()
        }
        _ => reject!("ProjectionType=INCLUDE needs {NAMES}, and the other types take none"),
    }
}
