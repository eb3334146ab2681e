//! Primary keys and their stored form.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::error::{Error, quote, reject};
use crate::limits::{HASH_KEY_BYTES_MAX, RANGE_KEY_BYTES_MAX};
use crate::value::{Item, Value};

/// The key attributes of a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schema {
    /// The partition key.
    pub hash: KeyAttribute,
    /// The sort key.
    pub range: Option<KeyAttribute>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyAttribute {
    pub name: String,
    pub kind: KeyType,
}

/// String, number or binary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyType {
    S,
    N,
    B,
}

/// A primary key in its stored form. Strings and binaries are their own bytes. Numbers have an
/// encoding whose bytes sort as the numbers do.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key {
    pub hash: Vec<u8>,
    /// Empty exactly if the table has no sort key.
    pub range: Vec<u8>,
}

impl Schema {
    /// Encodes a key, which must consist of exactly the key attributes.
    pub fn key(&self, key: &Item) -> Result<Key, Error> {
        if let Some(name) = key.keys().find(|name| !self.is_key(name)) {
            reject!("{} is not a key attribute of the table: remove it from the key", quote(name));
        }
        self.key_of(key)
    }

    /// Encodes the key of a whole item.
    pub fn key_of(&self, item: &Item) -> Result<Key, Error> {
        let hash = self.hash.encode(self.hash.find(item)?, HASH_KEY_BYTES_MAX)?;
        let range = match &self.range {
            Some(range) => range.encode(range.find(item)?, RANGE_KEY_BYTES_MAX)?,
            None => Vec::new(),
        };
        Ok(Key { hash, range })
    }

    /// The item reduced to its key attributes.
    pub fn key_attributes(&self, item: &Item) -> Item {
        let found = self.attributes().filter_map(|key| item.get_key_value(&key.name));
        found.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    pub fn is_key(&self, name: &str) -> bool {
        self.attributes().any(|key| key.name == name)
    }

    /// The partition key, then the sort key.
    pub fn attributes(&self) -> impl Iterator<Item = &KeyAttribute> {
        std::iter::once(&self.hash).chain(&self.range)
    }
}

impl KeyAttribute {
    pub(crate) fn encode(&self, value: &Value, bytes_max: usize) -> Result<Vec<u8>, Error> {
        let bytes = match (self.kind, value) {
            (KeyType::S, Value::S(text)) => text.as_bytes(),
            (KeyType::B, Value::B(bytes)) => &bytes.0,
            (KeyType::N, Value::N(number)) => return Ok(number.key_bytes()),
            _ => reject!(
                "the key attribute {} must have type {} to match the table, not {}",
                quote(&self.name),
                self.kind.as_str(),
                value.type_name()
            ),
        };
        if bytes.is_empty() {
            reject!("the key attribute {} must not be empty", quote(&self.name));
        }
        if bytes.len() > bytes_max {
            let name = quote(&self.name);
            reject!("the key attribute {name} exceeds the limit of {bytes_max} bytes: shorten it");
        }
        Ok(bytes.to_vec())
    }

    fn find<'a>(&self, item: &'a Item) -> Result<&'a Value, Error> {
        match item.get(&self.name) {
            Some(value) => Ok(value),
            None => reject!("the key attribute {} is missing: add it", quote(&self.name)),
        }
    }
}

impl KeyType {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::S => "S",
            Self::N => "N",
            Self::B => "B",
        }
    }
}

impl FromStr for KeyType {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text {
            "S" => Ok(Self::S),
            "N" => Ok(Self::N),
            "B" => Ok(Self::B),
            _ => reject!("AttributeType must be S, N or B, not {}", quote(text)),
        }
    }
}
