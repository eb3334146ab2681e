//! Requests that create, list and configure tables.

use std::collections::BTreeSet;

use super::json::Node;
use super::parameters::{Parameters, missing};
use super::{IndexUpdate, Request, index, tags};
use crate::error::{Error, Kind, quote, reject};
use crate::limits::{KEY_NAME_BYTES_MAX, LIST_TABLES_MAX};
use crate::table::{KeyAttribute, Schema, check_indexes, check_table_name};

const MODES: [&str; 2] = ["PROVISIONED", "PAY_PER_REQUEST"];

/// The changes of an `UpdateTable`.
#[derive(Debug, Clone, PartialEq)]
pub struct TableUpdate {
    /// Whether the new `BillingMode` is `PROVISIONED`.
    pub provisioned: Option<bool>,
    /// New capacity units for reads and writes.
    pub throughput: Option<(u64, u64)>,
    pub indexes: Vec<IndexUpdate>,
}

pub(super) fn create(parameters: &mut Parameters<'_>) -> Result<Request, Error> {
    let table = parameters.table()?;
    check_features(parameters)?;
    let definitions = definitions(parameters)?;
    let schema = schema(parameters, &definitions)?;
    let indexes = index::all(parameters, &definitions)?;
    check_indexes(&schema, &indexes)?;
    let keys =
        indexes.iter().flat_map(|index| index.schema.attributes()).chain(schema.attributes());
    if definitions.len() != keys.map(|key| &key.name).collect::<BTreeSet<_>>().len() {
        reject!("AttributeDefinitions must define each key attribute once, and no other attribute");
    }
    Ok(Request::CreateTable {
        table,
        schema,
        indexes,
        throughput: throughput(parameters)?,
        tags: tags::tags(parameters)?,
    })
}

pub(super) fn update(parameters: &mut Parameters<'_>) -> Result<Request, Error> {
    let table = parameters.table()?;
    let definitions = definitions(parameters)?;
    if parameters.is_empty() {
        reject!("UpdateTable has nothing to change: add GlobalSecondaryIndexUpdates, for example");
    }
    check_features(parameters)?;
    let indexes =
        parameters.objects("GlobalSecondaryIndexUpdates", |p| index::update(p, &definitions))?;
    if indexes.iter().filter(|update| !matches!(update, IndexUpdate::Throughput(..))).count() > 1 {
        let message = "one UpdateTable creates or deletes only one index: split the request";
        return Err(Error::new(Kind::LimitExceeded, message));
    }
    let provisioned = parameters.choice("BillingMode", &MODES)?.map(|mode| mode == "PROVISIONED");
    let update = TableUpdate { provisioned, throughput: units(parameters)?, indexes };
    Ok(Request::UpdateTable { table, update })
}

pub(super) fn list(parameters: &mut Parameters<'_>) -> Result<Request, Error> {
    let after = parameters.optional("ExclusiveStartTableName", |node, name| {
        check_table_name(&node.text(name)?).map_err(|error| error.within(name))
    })?;
    let limit = parameters.integer("Limit", 1..=LIST_TABLES_MAX as u64)?;
    Ok(Request::ListTables { after, limit: limit.map_or(LIST_TABLES_MAX, |limit| limit as usize) })
}

pub(super) fn time_to_live(parameters: &mut Parameters<'_>) -> Result<Request, Error> {
    const NAME: &str = "TimeToLiveSpecification";
    let table = parameters.table()?;
    let specification = parameters
        .object(NAME, |p| Ok((attribute_name(p)?, p.required("Enabled", Node::flag)?)))?;
    let (attribute, enabled) = specification.ok_or_else(|| missing(NAME))?;
    Ok(Request::UpdateTimeToLive { table, attribute, enabled })
}

/// Accepts features that Quorate lacks only if they are disabled. Tools often send such defaults.
fn check_features(parameters: &mut Parameters<'_>) -> Result<(), Error> {
    let disabled = |enabled: bool, name: &str| match enabled {
        true => reject!("Quorate does not support {name}: disable or remove it"),
        false => Ok(()),
    };
    parameters.object("StreamSpecification", |p| {
        disabled(p.required("StreamEnabled", Node::flag)?, "StreamSpecification")
    })?;
    parameters.object("SSESpecification", |p| disabled(p.flag("Enabled")?, "SSESpecification"))?;
    disabled(parameters.flag("DeletionProtectionEnabled")?, "DeletionProtectionEnabled")?;
    parameters.choice("TableClass", &["STANDARD"]).map(drop)
}

fn definitions(parameters: &mut Parameters<'_>) -> Result<Vec<KeyAttribute>, Error> {
    parameters.objects("AttributeDefinitions", |p| {
        let name = attribute_name(p)?;
        Ok(KeyAttribute { name, kind: p.required("AttributeType", Node::text)?.parse()? })
    })
}

pub(super) fn schema(
    parameters: &mut Parameters<'_>,
    definitions: &[KeyAttribute],
) -> Result<Schema, Error> {
    let keys = parameters.objects("KeySchema", |p| {
        Ok((attribute_name(p)?, p.choice("KeyType", &["HASH", "RANGE"])?))
    })?;
    let defined = |name: &String| match definitions.iter().find(|key| key.name == *name) {
        Some(key) => Ok(key.clone()),
        None => reject!("the key attribute {} is missing in AttributeDefinitions", quote(name)),
    };
    Ok(match &keys[..] {
        [(hash, Some("HASH"))] => Schema { hash: defined(hash)?, range: None },
        [(hash, Some("HASH")), (range, Some("RANGE"))] if hash != range => {
            Schema { hash: defined(hash)?, range: Some(defined(range)?) }
        }
        _ => reject!("KeySchema must list a HASH key, then at most one RANGE key of another name"),
    })
}

/// `ProvisionedThroughput`.
pub(super) fn units(parameters: &mut Parameters<'_>) -> Result<Option<(u64, u64)>, Error> {
    let units = |parameters: &mut Parameters<'_>, name| {
        parameters.integer(name, 1..=i64::MAX as u64)?.ok_or_else(|| missing(name))
    };
    parameters.object("ProvisionedThroughput", |p| {
        Ok((units(p, "ReadCapacityUnits")?, units(p, "WriteCapacityUnits")?))
    })
}

fn throughput(parameters: &mut Parameters<'_>) -> Result<Option<(u64, u64)>, Error> {
    let (mode, throughput) = (parameters.choice("BillingMode", &MODES)?, units(parameters)?);
    if (mode == Some("PAY_PER_REQUEST")) == throughput.is_some() {
        reject!("a table needs either BillingMode=PAY_PER_REQUEST or ProvisionedThroughput");
    }
    Ok(throughput)
}

fn attribute_name(parameters: &mut Parameters<'_>) -> Result<String, Error> {
    parameters.required("AttributeName", key_name)
}

pub(super) fn key_name(node: Node<'_>, parameter: &str) -> Result<String, Error> {
    let name = node.text(parameter)?;
    if !(1..=KEY_NAME_BYTES_MAX).contains(&name.len()) {
        reject!("{parameter} {} must have 1 to {KEY_NAME_BYTES_MAX} bytes", quote(&name));
    }
    Ok(name.into_owned())
}
