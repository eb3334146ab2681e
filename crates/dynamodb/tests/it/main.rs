//! Tests through the crate's interface. Expected values come from DynamoDB's documentation.

#![allow(clippy::unwrap_used)]

mod conditions;
mod legacy;
mod reads;
mod requests;
mod signatures;
mod updates;
mod values;

use quorate_dynamodb::{Error, Item, Json, KeyAttribute, KeyType, Request, Schema, Write, parse};
use serde_json::json;

/// Parses a request for the table `carts`.
fn request(operation: &str, mut body: Json) -> Result<Request, Error> {
    body["TableName"] = "carts".into();
    parse(operation, body.to_string().as_bytes())
}

fn write(operation: &str, body: Json) -> Result<Write, Error> {
    match request(operation, body)? {
        Request::Write { write, .. } => Ok(write),
        other => panic!("{other:?} is no write"),
    }
}

fn try_item(json: Json) -> Result<Item, Error> {
    Ok(write("PutItem", json!({ "Item": json }))?.apply(None)?.unwrap())
}

/// Builds an item from plain JSON. See [`typed`].
fn item(plain: Json) -> Item {
    try_item(typed(&plain)["M"].take()).unwrap()
}

/// Adds types to plain JSON. Objects with the key `B`, `N`, `SS`, `NS` or `BS` have a type already.
fn typed(plain: &Json) -> Json {
    match plain {
        Json::Null => json!({ "NULL": true }),
        Json::Bool(flag) => json!({ "BOOL": flag }),
        Json::Number(number) => json!({ "N": number.to_string() }),
        Json::String(text) => json!({ "S": text }),
        Json::Array(list) => json!({ "L": list.iter().map(typed).collect::<Json>() }),
        Json::Object(map) if ["B", "N", "SS", "NS", "BS"].iter().any(|t| map.contains_key(*t)) => {
            plain.clone()
        }
        Json::Object(map) => {
            json!({ "M": map.iter().map(|(name, v)| (name, typed(v))).collect::<Json>() })
        }
    }
}

/// Adds the plain values as `:0`, `:1` and so on.
fn with_values(mut body: Json, values: &Json) -> Json {
    for (at, value) in values.as_array().unwrap().iter().enumerate() {
        body["ExpressionAttributeValues"][format!(":{at}")] = typed(value);
    }
    body
}

/// The partition key is the string `pk`, and the sort key is `sk`.
fn schema(range: Option<KeyType>) -> Schema {
    let attribute = |name: &str, kind| KeyAttribute { name: name.to_owned(), kind };
    Schema { hash: attribute("pk", KeyType::S), range: range.map(|kind| attribute("sk", kind)) }
}

#[track_caller]
fn assert_invalid<T: std::fmt::Debug>(result: Result<T, Error>, part: &str) {
    let error = result.expect_err(part);
    assert_eq!(error.kind, quorate_dynamodb::Kind::Validation, "{error}");
    assert!(error.message.contains(part), "{part:?} is not in {:?}", error.message);
}
