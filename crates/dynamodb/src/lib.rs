//! Implements DynamoDB's JSON protocol for quorum tables: values, keys, expressions, requests and
//! signatures.
//!
//! A server verifies a request with [`Signed`] and reads its body with [`parse`]. The server then
//! fetches items, and passes them to [`Write::apply`] or to a [`Page`].
//!
//! This crate is pure: it has no IO, clock, randomness or async. Storage and replication belong to
//! the crate `tables`. Error messages never contain the values of items.
//!
//! Two formats are stored on disk and must not change: [`Value`] in postcard, and [`Key`].

mod error;
mod expression;
pub mod limits;
mod operation;
mod request;
mod signature;
mod table;
mod value;

pub use error::{Error, Kind};
pub use expression::{Condition, Edit, Projection, Update};
pub use operation::{Action, Page, Query, Reading, ReturnValues, Select, Span, Write};
pub use request::{
    BatchGet, CONTEXT_ATTRIBUTE, IndexUpdate, Request, TableUpdate, parse, parse_row,
};
pub use signature::{Claim, Secret, Signed, sign};
pub use table::{
    Description, Index, Key, KeyAttribute, KeyType, Schema, check_indexes, check_table_name,
    table_arn,
};
pub use value::{Binary, Item, Number, Value, check_item, item_bytes, item_json, row_json};

/// The body of a response, or a part of it.
pub type Json = serde_json::Value;
