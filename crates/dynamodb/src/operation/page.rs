//! One page of the result of `Query` or `Scan`.

use serde_json::json;

use crate::Json;
use crate::error::{Error, quote, reject};
use crate::expression::{Condition, Projection};
use crate::limits::PAGE_BYTES_MAX;
use crate::table::{Index, Schema};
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
    pub select: Select,
    /// `IndexName`.
    pub index: Option<String>,
}

/// The attributes that a read returns, unless it has a projection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Select {
    /// All attributes of a table, or those that an index projects.
    #[default]
    Projected,
    All,
    Count,
}

/// Collects a response. The server pushes items in order until the page is full or none remain.
#[derive(Debug)]
pub struct Page<'a> {
    reading: &'a Reading,
    schema: &'a Schema,
    index: Option<&'a Index>,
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
        Self {
            reading,
            schema,
            index: None,
            items,
            matched: 0,
            scanned: 0,
            scanned_bytes: 0,
            last_key: None,
        }
    }

    /// A page of an index of the table with this `schema`. The server still pushes whole items.
    pub fn of_index(
        reading: &'a Reading,
        schema: &'a Schema,
        index: &'a Index,
    ) -> Result<Self, Error> {
        if !index.local {
            let name = &index.name;
            if reading.consistent {
                reject!("the global index {name} does not support ConsistentRead: remove it");
            }
            if reading.select == Select::All && index.included.is_some() {
                reject!("the global index {name} does not project all attributes: remove Select");
            }
            let mut wanted = reading.projection.iter().flat_map(Projection::attributes);
            if let Some(other) = wanted.find(|wanted| !index.projects(wanted, schema)) {
                reject!(
                    "the global index {name} does not project {}: read it from the table",
                    quote(other)
                );
            }
        }
        Ok(Self { index: Some(index), ..Self::new(reading, schema) })
    }

    /// Adds the next item, unless the page is full.
    pub fn push(&mut self, mut item: Item) {
        if self.is_full() {
            return;
        }
        // Only a local index lets filters and projections see the table's other attributes.
        if let Some(index) = self.index.filter(|index| !index.local) {
            item.retain(|name, _| index.projects(name, self.schema));
        }
        self.scanned += 1;
        self.scanned_bytes += item_bytes(&item);
        if self.reading.limit == Some(self.scanned) || self.scanned_bytes >= PAGE_BYTES_MAX {
            let mut key = self.schema.key_attributes(&item);
            key.extend(self.index.iter().flat_map(|index| index.schema.key_attributes(&item)));
            self.last_key = Some(key);
        }
        if self.reading.filter.as_ref().is_some_and(|filter| !filter.holds(&item)) {
            return;
        }
        self.matched += 1;
        match (self.reading.select, &self.reading.projection, self.index) {
            (Select::Count, ..) => return,
            (_, Some(projection), _) => item = projection.apply(&item),
            (Select::Projected, None, Some(index)) => {
                item.retain(|name, _| index.projects(name, self.schema))
            }
            (Select::Projected | Select::All, None, _) => {}
        }
        self.items.push(item_json(&item));
    }

    pub fn is_full(&self) -> bool {
        self.last_key.is_some()
    }

    /// The body of the response. As in DynamoDB, a full page has a `LastEvaluatedKey` even if no
    /// item follows.
    pub fn finish(self) -> Json {
        let mut json = json!({ "Count": self.matched, "ScannedCount": self.scanned });
        if self.reading.select != Select::Count {
            json["Items"] = self.items.into();
        }
        if let Some(key) = &self.last_key {
            json["LastEvaluatedKey"] = item_json(key);
        }
        json
    }
}
