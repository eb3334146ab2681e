//! `BatchGetItem` and `BatchWriteItem`.

use super::json::Node;
use super::parameters::Parameters;
use super::{BatchGet, Request, attribute, item};
use crate::error::{Error, quote, reject};
use crate::limits::{BATCH_GET_KEYS_MAX, BATCH_WRITES_MAX};
use crate::operation::{Action, Write};
use crate::table::table_name;

pub(super) fn get(parameters: &mut Parameters<'_>) -> Result<Request, Error> {
    let mut tables = Vec::new();
    let mut count = Count { used: 0, max: BATCH_GET_KEYS_MAX };
    for (table, node) in request_items(parameters, BATCH_GET_KEYS_MAX)? {
        tables.push(Parameters::read(node, "RequestItems", |p| keys(p, table, &mut count))?);
    }
    Ok(Request::BatchGet { tables, capacity: parameters.capacity()? })
}

pub(super) fn write(parameters: &mut Parameters<'_>) -> Result<Request, Error> {
    let mut writes = Vec::new();
    let mut count = Count { used: 0, max: BATCH_WRITES_MAX };
    for (table, node) in request_items(parameters, BATCH_WRITES_MAX)? {
        let nodes = node.array("RequestItems")?;
        count.add(&table, nodes.len())?;
        for node in nodes {
            writes
                .push((table.clone(), Write::new(Parameters::read(node, "RequestItems", action)?)));
        }
    }
    parameters.collection_metrics()?;
    Ok(Request::BatchWrite { writes, capacity: parameters.capacity()? })
}

/// The number of requests in a batch.
struct Count {
    used: usize,
    max: usize,
}

impl Count {
    fn add(&mut self, table: &str, requests: usize) -> Result<(), Error> {
        if requests == 0 {
            reject!("RequestItems has no request for the table {}: omit the table", quote(table));
        }
        self.used += requests;
        if self.used > self.max {
            reject!("RequestItems has more than {} requests: split the batch", self.max);
        }
        Ok(())
    }
}

fn request_items<'a>(
    parameters: &mut Parameters<'a>,
    tables_max: usize,
) -> Result<Vec<(String, Node<'a>)>, Error> {
    let members = parameters.required("RequestItems", Node::object)?;
    if !(1..=tables_max).contains(&members.len()) {
        reject!("RequestItems must name 1 to {tables_max} tables");
    }
    let mut tables = Vec::new();
    for (name, node) in members {
        let table = table_name(&name)?;
        if tables.iter().any(|(earlier, _)| *earlier == table) {
            reject!("RequestItems names the table {} twice: merge the entries", quote(&table));
        }
        tables.push((table, node));
    }
    Ok(tables)
}

fn keys(
    parameters: &mut Parameters<'_>,
    table: String,
    count: &mut Count,
) -> Result<BatchGet, Error> {
    let nodes = parameters.required("Keys", Node::array)?;
    count.add(&table, nodes.len())?;
    let mut keys = Vec::with_capacity(nodes.len());
    for node in nodes {
        let key = attribute::item(node, "Keys")?;
        if keys.contains(&key) {
            reject!("Keys of the table {} contains duplicates: send each key once", quote(&table));
        }
        keys.push(key);
    }
    let settings = parameters.to_json(&[
        "AttributesToGet",
        "ConsistentRead",
        "ProjectionExpression",
        "ExpressionAttributeNames",
    ]);
    let consistent = parameters.flag("ConsistentRead")?;
    Ok(BatchGet { table, keys, consistent, projection: item::projection(parameters)?, settings })
}

fn action(parameters: &mut Parameters<'_>) -> Result<Action, Error> {
    let put = parameters.object("PutRequest", item::whole_item)?;
    let delete = parameters.object("DeleteRequest", |p| p.required("Key", attribute::item))?;
    match (put, delete) {
        (Some(item), None) => Ok(Action::Put(item)),
        (None, Some(key)) => Ok(Action::Delete(key)),
        _ => reject!("each write in RequestItems needs either a PutRequest or a DeleteRequest"),
    }
}
