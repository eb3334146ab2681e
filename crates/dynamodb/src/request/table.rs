//! Requests that create, list and configure tables.

use super::json::Node;
use super::parameters::{Parameters, missing};
use super::{Request, tags};
use crate::error::{Error, quote, reject};
use crate::limits::{KEY_NAME_BYTES_MAX, LIST_TABLES_MAX};
use crate::table::{KeyAttribute, Schema, check_table_name};

pub(super) fn create(parameters: &mut Parameters<'_>) -> Result<Request, Error> {
    let table = parameters.table()?;
    check_features(parameters)?;
    Ok(Request::CreateTable {
        table,
        schema: schema(parameters)?,
        throughput: throughput(parameters)?,
        tags: tags::tags(parameters)?,
    })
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

fn schema(parameters: &mut Parameters<'_>) -> Result<Schema, Error> {
    let definitions = parameters.objects("AttributeDefinitions", |p| {
        let name = attribute_name(p)?;
        Ok(KeyAttribute { name, kind: p.required("AttributeType", Node::text)?.parse()? })
    })?;
    let keys = parameters.objects("KeySchema", |p| {
        Ok((attribute_name(p)?, p.choice("KeyType", &["HASH", "RANGE"])?))
    })?;
    let defined = |name: &String| match definitions.iter().find(|key| key.name == *name) {
        Some(key) => Ok(key.clone()),
        None => reject!("the key attribute {} is missing in AttributeDefinitions", quote(name)),
    };
    let schema = match &keys[..] {
        [(hash, Some("HASH"))] => Schema { hash: defined(hash)?, range: None },
        [(hash, Some("HASH")), (range, Some("RANGE"))] if hash != range => {
            Schema { hash: defined(hash)?, range: Some(defined(range)?) }
        }
        _ => reject!("KeySchema must list a HASH key, then at most one RANGE key of another name"),
    };
    if definitions.len() != keys.len() {
        reject!("AttributeDefinitions must define each key attribute once, and no other attribute");
    }
    Ok(schema)
}

fn throughput(parameters: &mut Parameters<'_>) -> Result<Option<(u64, u64)>, Error> {
    let units = |parameters: &mut Parameters<'_>, name| {
        parameters.integer(name, 1..=i64::MAX as u64)?.ok_or_else(|| missing(name))
    };
    let mode = parameters.choice("BillingMode", &["PROVISIONED", "PAY_PER_REQUEST"])?;
    let throughput = parameters.object("ProvisionedThroughput", |p| {
        Ok((units(p, "ReadCapacityUnits")?, units(p, "WriteCapacityUnits")?))
    })?;
    if (mode == Some("PAY_PER_REQUEST")) == throughput.is_some() {
        reject!("a table needs either BillingMode=PAY_PER_REQUEST or ProvisionedThroughput");
    }
    Ok(throughput)
}

fn attribute_name(parameters: &mut Parameters<'_>) -> Result<String, Error> {
    let name = parameters.required("AttributeName", Node::text)?;
    if !(1..=KEY_NAME_BYTES_MAX).contains(&name.len()) {
        reject!("AttributeName {} must have 1 to {KEY_NAME_BYTES_MAX} bytes", quote(&name));
    }
    Ok(name.into_owned())
}
