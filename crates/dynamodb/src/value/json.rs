//! Writes values as DynamoDB's JSON.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{Item, Value};
use crate::Json;

/// An item as responses contain it: `{"name": {"S": "text"}}`.
pub fn item_json(item: &Item) -> Json {
    item.iter().map(|(name, value)| (name.as_str(), value_json(value))).collect()
}

/// A line of a backup: `{"Item": …}` as in DynamoDB's exports, with any older concurrent values as
/// `Siblings`. `values` has the newest first.
pub fn row_json(values: &[Item]) -> Json {
    let mut values = values.iter().map(item_json);
    let mut row = Json::from_iter([("Item", values.next())]);
    if values.len() > 0 {
        row["Siblings"] = values.collect();
    }
    row
}

fn value_json(value: &Value) -> Json {
    let content: Json = match value {
        Value::S(text) => text.as_str().into(),
        Value::N(number) => number.to_string().into(),
        Value::B(bytes) => STANDARD.encode(&bytes.0).into(),
        Value::Bool(flag) => (*flag).into(),
        Value::Null => true.into(),
        Value::L(list) => list.iter().map(value_json).collect(),
        Value::M(map) => item_json(map),
        Value::SS(set) => set.iter().map(String::as_str).collect(),
        Value::NS(set) => set.iter().map(ToString::to_string).collect(),
        Value::BS(set) => set.iter().map(|bytes| STANDARD.encode(&bytes.0)).collect(),
    };
    Json::from_iter([(value.type_name(), content)])
}
