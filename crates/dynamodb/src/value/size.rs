//! The size of items, by DynamoDB's rule, and its limits.

use super::{Item, Number, Value};
use crate::error::{Error, quote, reject};
use crate::limits::{ATTRIBUTE_NAME_BYTES_MAX, ITEM_BYTES_MAX, ITEM_DEPTH_MAX};

/// The size of an item: the bytes of all names and values.
pub fn item_bytes(item: &Item) -> usize {
    item.iter().map(|(name, value)| name.len() + value.bytes()).sum()
}

/// Rejects an item that is too large or nested too deeply.
pub fn check_item(item: &Item) -> Result<(), Error> {
    item.values().try_for_each(|value| check_nesting(value, 1))?;
    check_bytes(item_bytes(item))
}

impl Value {
    /// The value's share of [`item_bytes`], without its name.
    pub fn bytes(&self) -> usize {
        // A list or map costs 3 bytes, and 1 byte for each element.
        match self {
            Self::S(text) => text.len(),
            Self::N(number) => number.bytes(),
            Self::B(bytes) => bytes.0.len(),
            Self::Bool(_) | Self::Null => 1,
            Self::L(list) => 3 + list.len() + list.iter().map(Self::bytes).sum::<usize>(),
            Self::M(map) => 3 + map.len() + item_bytes(map),
            Self::SS(set) => set.iter().map(String::len).sum(),
            Self::NS(set) => set.iter().map(Number::bytes).sum(),
            Self::BS(set) => set.iter().map(|bytes| bytes.0.len()).sum(),
        }
    }
}

pub(crate) fn check_bytes(bytes: usize) -> Result<(), Error> {
    if bytes > ITEM_BYTES_MAX {
        reject!("the item size exceeds the limit of {ITEM_BYTES_MAX} bytes: split the item");
    }
    Ok(())
}

pub(crate) fn check_depth(depth: usize) -> Result<(), Error> {
    if depth > ITEM_DEPTH_MAX {
        reject!("attributes are nested too deeply: use at most {ITEM_DEPTH_MAX} nesting levels");
    }
    Ok(())
}

pub(crate) fn check_name(name: &str) -> Result<(), Error> {
    if name.is_empty() || name.len() > ATTRIBUTE_NAME_BYTES_MAX {
        let name = quote(name);
        reject!("the attribute name {name} must have 1 to {ATTRIBUTE_NAME_BYTES_MAX} bytes");
    }
    Ok(())
}

fn check_nesting(value: &Value, depth: usize) -> Result<(), Error> {
    check_depth(depth)?;
    match value {
        Value::L(list) => list.iter().try_for_each(|value| check_nesting(value, depth + 1)),
        Value::M(map) => map.values().try_for_each(|value| check_nesting(value, depth + 1)),
        _ => Ok(()),
    }
}
