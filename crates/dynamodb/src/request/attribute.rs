//! Reads items and values from DynamoDB's JSON.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::json::Node;
use crate::error::{Error, Kind, quote, reject};
use crate::value::{Binary, Item, Number, TYPE_NAMES, Value, check_depth, check_name};

/// Reads a map of attribute values. `name` is the parameter that contains the map.
pub(super) fn item(node: Node<'_>, name: &str) -> Result<Item, Error> {
    let mut item = Item::new();
    for (attribute, node) in node.object(name)? {
        check_name(&attribute).map_err(|error| error.within(name))?;
        let place = |error: Error| error.within(&format!("{} in {name}", quote(&attribute)));
        let value = value(node, 1).map_err(place)?;
        item.insert(attribute.into_owned(), value);
    }
    Ok(item)
}

pub(super) fn value(node: Node<'_>, depth: usize) -> Result<Value, Error> {
    check_depth(depth)?;
    let members = if node.is_null() { Vec::new() } else { node.object("an attribute value")? };
    let mut members = members.into_iter().filter(|(_, node)| !node.is_null());
    let (Some((kind, node)), None) = (members.next(), members.next()) else {
        reject!("an attribute value must have exactly one type, as in {{\"S\": \"text\"}}");
    };
    match kind.as_ref() {
        "S" => string(node).map(Value::S),
        "N" => number(node).map(Value::N),
        "B" => binary(node).map(Value::B),
        "BOOL" => node.flag("BOOL").map(Value::Bool),
        "NULL" => match node.flag("NULL")? {
            true => Ok(Value::Null),
            false => reject!("a value of type NULL must be true"),
        },
        "L" => {
            let values = node.array("L")?.into_iter().map(|node| value(node, depth + 1));
            values.collect::<Result<_, _>>().map(Value::L)
        }
        "M" => {
            let mut map = Item::new();
            for (name, node) in node.object("M")? {
                check_name(&name)?;
                map.insert(name.into_owned(), value(node, depth + 1)?);
            }
            Ok(Value::M(map))
        }
        "SS" => set(node, string).map(Value::SS),
        "NS" => set(node, number).map(Value::NS),
        "BS" => set(node, binary).map(Value::BS),
        other => reject!("{} is not a type: use one of {}", quote(other), TYPE_NAMES.join(", ")),
    }
}

fn string(node: Node<'_>) -> Result<String, Error> {
    Ok(node.text("S")?.into_owned())
}

fn number(node: Node<'_>) -> Result<Number, Error> {
    node.text("N")?.parse()
}

fn binary(node: Node<'_>) -> Result<Binary, Error> {
    let invalid = |_| Error::new(Kind::Serialization, "a value of type B must be padded base64");
    STANDARD.decode(node.text("B")?.as_bytes()).map(Binary).map_err(invalid)
}

fn set<T: Ord>(
    node: Node<'_>,
    element: fn(Node<'_>) -> Result<T, Error>,
) -> Result<BTreeSet<T>, Error> {
    let mut set = BTreeSet::new();
    for node in node.array("a set")? {
        if !set.insert(element(node)?) {
            reject!("a set contains duplicates: send each element once");
        }
    }
    if set.is_empty() {
        reject!("a set must not be empty: omit the attribute instead");
    }
    Ok(set)
}
