//! Reads the bodies of requests, and runs all checks that need no table.
//!
//! No parameter is ignored: an unknown or unsupported one is rejected by its name.

mod attribute;
mod batch;
mod index;
mod item;
mod json;
mod legacy;
mod parameters;
mod read;
mod table;
mod tags;

use std::collections::BTreeMap;

pub use self::index::IndexUpdate;
use self::json::Node;
use self::parameters::Parameters;
pub use self::table::TableUpdate;
use crate::Json;
use crate::error::{Error, Kind, quote};
use crate::expression::Projection;
use crate::limits::REQUEST_BYTES_MAX;
use crate::operation::{Query, Reading, Write};
use crate::table::{Index, Schema};
use crate::value::Item;

/// The attribute in which a `keep-all` table returns an item's context. A put may exceed the size
/// limit by this attribute, so the caller must check the size again if it stores the attribute.
pub const CONTEXT_ATTRIBUTE: &str = "quorate:context";

/// A valid request. `table` is always a name, even if the client sent an ARN. `capacity` is true if
/// the response must contain `ConsumedCapacity`.
#[derive(Debug, Clone, PartialEq)]
pub enum Request {
    Get {
        table: String,
        key: Item,
        consistent: bool,
        projection: Option<Projection>,
        capacity: bool,
    },
    /// `PutItem`, `DeleteItem` or `UpdateItem`.
    Write {
        table: String,
        write: Write,
        capacity: bool,
    },
    /// Each table and each key appears once.
    BatchGet {
        tables: Vec<BatchGet>,
        capacity: bool,
    },
    /// The server must reject two writes to the same key, because that check needs the schema.
    BatchWrite {
        writes: Vec<(String, Write)>,
        capacity: bool,
    },
    Query {
        table: String,
        query: Query,
        reading: Reading,
        capacity: bool,
    },
    /// `segment` is below `segments`.
    Scan {
        table: String,
        segment: u32,
        segments: u32,
        reading: Reading,
        capacity: bool,
    },
    CreateTable {
        table: String,
        schema: Schema,
        indexes: Vec<Index>,
        /// Capacity units for reads and writes. `None` means `PAY_PER_REQUEST`.
        throughput: Option<(u64, u64)>,
        tags: BTreeMap<String, String>,
    },
    UpdateTable {
        table: String,
        update: TableUpdate,
    },
    DeleteTable {
        table: String,
    },
    DescribeTable {
        table: String,
    },
    ListTables {
        after: Option<String>,
        limit: usize,
    },
    UpdateTimeToLive {
        table: String,
        attribute: String,
        enabled: bool,
    },
    DescribeContinuousBackups {
        table: String,
    },
    DescribeTimeToLive {
        table: String,
    },
    Tag {
        table: String,
        tags: BTreeMap<String, String>,
    },
    Untag {
        table: String,
        keys: Vec<String>,
    },
    ListTags {
        table: String,
    },
}

/// The part of a `BatchGetItem` for one table.
#[derive(Debug, Clone, PartialEq)]
pub struct BatchGet {
    pub table: String,
    pub keys: Vec<Item>,
    pub consistent: bool,
    pub projection: Option<Projection>,
    /// The table's parameters except `Keys`, for `UnprocessedKeys` to repeat.
    pub settings: Json,
}

/// Reads a request. `operation` is the part of the header `x-amz-target` after the dot.
pub fn parse(operation: &str, body: &[u8]) -> Result<Request, Error> {
    let read: fn(&mut Parameters<'_>) -> Result<Request, Error> = match operation {
        "GetItem" => item::get,
        "PutItem" => item::put,
        "UpdateItem" => item::update,
        "DeleteItem" => item::delete,
        "BatchGetItem" => batch::get,
        "BatchWriteItem" => batch::write,
        "Query" => read::query,
        "Scan" => read::scan,
        "CreateTable" => table::create,
        "UpdateTable" => table::update,
        "DeleteTable" => |p| Ok(Request::DeleteTable { table: p.table()? }),
        "DescribeTable" => |p| Ok(Request::DescribeTable { table: p.table()? }),
        "DescribeContinuousBackups" => {
            |p| Ok(Request::DescribeContinuousBackups { table: p.table()? })
        }
        "ListTables" => table::list,
        "UpdateTimeToLive" => table::time_to_live,
        "DescribeTimeToLive" => |p| Ok(Request::DescribeTimeToLive { table: p.table()? }),
        "TagResource" => tags::tag,
        "UntagResource" => tags::untag,
        "ListTagsOfResource" => tags::list,
        _ => {
            let message = format!("Quorate does not support the operation {}", quote(operation));
            return Err(Error::new(Kind::UnknownOperation, message));
        }
    };
    if body.len() > REQUEST_BYTES_MAX {
        let message = format!("the request exceeds {REQUEST_BYTES_MAX} bytes: split it");
        return Err(Error::new(Kind::RequestTooLarge, message));
    }
    Parameters::read(Node::parse(body)?, "the request", read)
}

/// The inverse of [`row_json`](crate::row_json).
pub fn parse_row(line: &[u8]) -> Result<Vec<Item>, Error> {
    Parameters::read(Node::parse(line)?, "the line", |parameters| {
        let newest = parameters.required("Item", attribute::item);
        let older = parameters.optional("Siblings", Node::array)?.into_iter().flatten();
        [newest].into_iter().chain(older.map(|node| attribute::item(node, "Siblings"))).collect()
    })
}
