//! An item of a `latest` table: each attribute and each element of a set has its own version.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use quorate_dynamodb::{Edit, Item, Value};
use serde::{Deserialize, Serialize};

use super::{Version, decode, encode};

/// An attribute's name, and an element of its set. Without an element: the whole attribute.
type Name = (String, Option<Bytes>);
/// A version, and a value unless the write removed it. An element's value is empty.
type Cell = (Version, Option<Bytes>);

/// An item or a write to it. The key's attributes are cells too, so an item without other
/// attributes still exists.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cells {
    /// A put or a delete removed everything older than this.
    cleared: Version,
    cells: BTreeMap<Name, Cell>,
}

impl Cells {
    /// The write that replaces an item. An empty item deletes it.
    pub(crate) fn put(item: &Item, version: Version) -> Self {
        let mut write = Self { cleared: version, cells: BTreeMap::new() };
        item.iter().for_each(|(name, value)| write.insert(name, value, version));
        write
    }

    /// The write that changes some attributes.
    pub(crate) fn update(key: &Item, edits: &[Edit], version: Version) -> Self {
        let mut write = Self::default();
        key.iter().for_each(|(name, value)| write.insert(name, value, version));
        for edit in edits {
            if let Edit::Set(name, _) | Edit::Remove(name) = edit {
                write.cells.insert((name.clone(), None), (version, None));
            }
            match edit {
                Edit::Set(name, value) | Edit::Add(name, value) => {
                    write.insert(name, value, version)
                }
                Edit::Delete(name, set) => write.insert_elements(name, set, &(version, None)),
                Edit::Remove(_) => {}
            }
        }
        write
    }

    fn insert(&mut self, name: &str, value: &Value, version: Version) {
        if matches!(value, Value::SS(_) | Value::NS(_) | Value::BS(_)) {
            self.insert_elements(name, value, &(version, Some(Bytes::new())));
        } else {
            self.cells.insert((name.to_owned(), None), (version, Some(encode(value))));
        }
    }

    fn insert_elements(&mut self, name: &str, set: &Value, cell: &Cell) {
        for element in set.elements().unwrap_or_default() {
            self.cells.insert((name.to_owned(), Some(encode(&element))), cell.clone());
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.cleared = self.cleared.max(other.cleared);
        for (name, cell) in &other.cells {
            if self.cells.get(name).is_none_or(|held| held < cell) {
                self.cells.insert(name.clone(), cell.clone());
            }
        }
        // A write to a whole attribute removes its older elements, which follow it in the map.
        let mut whole = (String::new(), Version::default());
        self.cells.retain(|(name, element), (version, _)| {
            if element.is_none() {
                whole.0.clone_from(name);
                whole.1 = *version;
            }
            *version >= self.cleared && (whole.0 != *name || *version >= whole.1)
        });
    }

    /// The item that applications see. A value that is not a set hides elements that were added
    /// concurrently.
    pub(crate) fn item(&self) -> io::Result<Option<Item>> {
        let mut item = Item::new();
        let mut sets: BTreeMap<&String, Vec<Value>> = BTreeMap::new();
        for ((name, element), (_, value)) in &self.cells {
            match (element, value) {
                (_, None) => {}
                (None, Some(value)) => drop(item.insert(name.clone(), decode(value)?)),
                (Some(element), Some(_)) => sets.entry(name).or_default().push(decode(element)?),
            }
        }
        for (name, elements) in sets {
            if let Some(set) = Value::set_of(elements) {
                item.entry(name.clone()).or_insert(set);
            }
        }
        Ok(Some(item).filter(|item| !item.is_empty()))
    }

    pub(super) fn newest(&self) -> Version {
        self.cells.values().map(|(version, _)| *version).fold(self.cleared, Version::max)
    }

    pub(super) fn is_live(&self) -> bool {
        self.cells.values().any(|(_, value)| value.is_some())
    }

    pub(super) fn bytes(&self) -> usize {
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let cells = self.cells.iter();
        cells
            .map(|((name, element), (_, value))| name.len() + length(element) + length(value))
            .sum()
    }

    /// A live item keeps `cleared`: forgetting it would cost every put a round of messages.
    pub(super) fn newest_delete(&self) -> Option<Version> {
        let removed = self.cells.values().filter(|(_, value)| value.is_none());
        removed.map(|(version, _)| *version).chain((!self.is_live()).then_some(self.cleared)).max()
    }

    pub(super) fn forget_deletes(&mut self) {
        self.cells.retain(|_, (_, value)| value.is_some());
    }

    pub(super) fn gained_value_until(&self, before: Option<&Self>, time: u64) -> bool {
        let is_new = |name, cell| before.and_then(|before| before.cells.get(name)) != Some(cell);
        self.cells.iter().any(|(name, c)| c.1.is_some() && c.0.time <= time && is_new(name, c))
    }
}
