//! Converts definitions between the consensus record and DynamoDB's protocol.

use quorate_core::tables::{self as stored, Table};
use quorate_dynamodb::{Index, KeyAttribute, KeyType, Schema};

pub(crate) fn schema(table: &Table) -> Schema {
    keys(&table.hash, table.range.as_ref())
}

pub(crate) fn indexes(table: &Table) -> Vec<Index> {
    table.indexes.iter().map(|(name, stored)| index(name, stored)).collect()
}

pub(crate) fn index(name: &str, stored: &stored::Index) -> Index {
    Index {
        name: name.to_owned(),
        schema: keys(&stored.hash, stored.range.as_ref()),
        local: stored.local,
        included: stored.included.clone(),
        throughput: stored.throughput,
        backfilling: stored.backfilling,
    }
}

/// The partition key and the sort key.
pub(crate) fn stored_keys(schema: &Schema) -> (stored::KeyAttribute, Option<stored::KeyAttribute>) {
    let attribute = |key: &KeyAttribute| stored::KeyAttribute {
        name: key.name.clone(),
        kind: key.kind.as_str().to_owned(),
    };
    (attribute(&schema.hash), schema.range.as_ref().map(attribute))
}

fn keys(hash: &stored::KeyAttribute, range: Option<&stored::KeyAttribute>) -> Schema {
    let attribute = |key: &stored::KeyAttribute| KeyAttribute {
        name: key.name.clone(),
        kind: key.kind.parse().unwrap_or(KeyType::S),
    };
    Schema { hash: attribute(hash), range: range.map(attribute) }
}
