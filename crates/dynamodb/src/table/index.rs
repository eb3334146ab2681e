//! Secondary indexes: their definitions, and the rules for writes and reads.

use super::{Key, Schema};
use crate::error::{Error, quote, reject};
use crate::limits::{
    GLOBAL_INDEXES_MAX, HASH_KEY_BYTES_MAX, INCLUDED_ATTRIBUTES_MAX, LOCAL_INDEXES_MAX,
    RANGE_KEY_BYTES_MAX,
};
use crate::value::{Item, Value};

/// A global or local secondary index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Index {
    pub name: String,
    pub schema: Schema,
    pub local: bool,
    /// The attributes that the index returns besides the keys. `None`: all.
    pub included: Option<Vec<String>>,
    /// Capacity units for reads and writes.
    pub throughput: Option<(u64, u64)>,
    /// Whether the index still lacks older items.
    pub backfilling: bool,
}

impl Index {
    /// Rejects an attribute's new value if the attribute is a key of the index, and the value does
    /// not fit.
    pub fn check_value(&self, name: &str, value: &Value) -> Result<(), Error> {
        let mut keys = self.schema.attributes().zip([HASH_KEY_BYTES_MAX, RANGE_KEY_BYTES_MAX]);
        let Some((key, most)) = keys.find(|(key, _)| key.name == name) else { return Ok(()) };
        key.encode(value, most).map(drop).map_err(|e| e.within(&format!("index {}", self.name)))
    }

    /// Splits an `ExclusiveStartKey` into the index's key and the table's key.
    pub fn start(&self, start: &Item, table: &Schema) -> Result<(Key, Key), Error> {
        let keys = || {
            if let Some(name) = start.keys().find(|n| !self.schema.is_key(n) && !table.is_key(n)) {
                reject!("{} is not a key attribute: use the LastEvaluatedKey", quote(name));
            }
            Ok((self.schema.key_of(start)?, table.key_of(start)?))
        };
        keys().map_err(|error| error.within("ExclusiveStartKey"))
    }

    pub(crate) fn projects(&self, name: &String, table: &Schema) -> bool {
        self.included.as_ref().is_none_or(|included| included.contains(name))
            || self.schema.is_key(name)
            || table.is_key(name)
    }
}

/// Checks all indexes of a table against each other and against the table's key.
pub fn check_indexes(table: &Schema, indexes: &[Index]) -> Result<(), Error> {
    let local = indexes.iter().filter(|index| index.local).count();
    if local > LOCAL_INDEXES_MAX || indexes.len() - local > GLOBAL_INDEXES_MAX {
        reject!(
            "a table has at most {GLOBAL_INDEXES_MAX} global and {LOCAL_INDEXES_MAX} local indexes"
        );
    }
    if indexes.iter().flat_map(|index| &index.included).flatten().count() > INCLUDED_ATTRIBUTES_MAX
    {
        reject!(
            "a table's indexes have at most {INCLUDED_ATTRIBUTES_MAX} NonKeyAttributes: use ALL"
        );
    }
    let mut keys: Vec<_> = table.attributes().collect();
    for (at, Index { name, schema, local, .. }) in indexes.iter().enumerate() {
        if indexes[..at].iter().any(|earlier| earlier.name == *name) {
            reject!("the table has an index {name} already: choose another name");
        }
        if *local && (schema.hash != table.hash || schema.range.is_none() || table.range.is_none())
        {
            reject!(
                "the local index {name} needs the table's HASH key, and both need a RANGE key: \
                 use a global index"
            );
        }
        for key in schema.attributes() {
            if let Some(other) = keys.iter().find(|k| k.name == key.name && k.kind != key.kind) {
                reject!(
                    "{} is a key of type {} already: use that type",
                    quote(&key.name),
                    other.kind.as_str()
                );
            }
            keys.push(key);
        }
    }
    Ok(())
}
