//! One page of the result of `Query` or `Scan`.

use serde_json::json;

use crate::Json;
use crate::expression::{Condition, Projection};
use crate::limits::PAGE_BYTES_MAX;
use crate::table::Schema;
use crate::value::{Item, item_bytes, item_json};

/// The parameters that `Query` and `Scan` share.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Reading {
    pub consistent: bool,
    /// Most items to read, before the filter.
    pub limit: Option<usize>,
    /// `ExclusiveStartKey`. For a `Scan`, the server must check it with [`Schema::key`].
    pub start: Option<Item>,
    pub filter: Option<Condition>,
    pub projection: Option<Projection>,
    /// Whether `Select` is `COUNT`.
    pub count_only: bool,
}

/// Collects a response. The server pushes items in order until the page is full or none remain.
#[derive(Debug)]
pub struct Page<'a> {
    reading: &'a Reading,
    schema: &'a Schema,
    items: Vec<Json>,
    matched: usize,
    scanned: usize,
    scanned_bytes: usize,
    /// The key of the item that filled the page.
    last_key: Option<Item>,
}

impl<'a> Page<'a> {
    pub fn new(reading: &'a Reading, schema: &'a Schema) -> Self {
        let items = Vec::new();
        Self { reading, schema, items, matched: 0, scanned: 0, scanned_bytes: 0, last_key: None }
    }

    /// Adds the next item, unless the page is full.
    pub fn push(&mut self, item: Item) {
        if self.is_full() {
            return;
        }
        self.scanned += 1;
        self.scanned_bytes += item_bytes(&item);
        if self.reading.limit == Some(self.scanned) || self.scanned_bytes >= PAGE_BYTES_MAX {
            self.last_key = Some(self.schema.key_attributes(&item));
        }
        if self.reading.filter.as_ref().is_some_and(|filter| !filter.holds(&item)) {
            return;
        }
        self.matched += 1;
        if !self.reading.count_only {
            let part = self.reading.projection.as_ref().map(|projection| projection.apply(&item));
            self.items.push(item_json(&part.unwrap_or(item)));
        }
    }

    pub fn is_full(&self) -> bool {
        self.last_key.is_some()
    }

    /// The body of the response. As in DynamoDB, a full page has a `LastEvaluatedKey` even if no
    /// item follows.
    pub fn finish(self) -> Json {
        let mut json = json!({ "Count": self.matched, "ScannedCount": self.scanned });
        if !self.reading.count_only {
            json["Items"] = self.items.into();
        }
        if let Some(key) = &self.last_key {
            json["LastEvaluatedKey"] = item_json(key);
        }
        json
    }
}
