//! Translates the parameters that are older than expressions into the trees of expressions.
//!
//! Their attribute names are literal: `a.b` is one top-level attribute, and no word is reserved.

use std::collections::BTreeMap;

use super::attribute;
use super::json::Node;
use super::parameters::{Parameters, missing};
use crate::error::{Error, quote, reject};
use crate::expression::{
    Change, Comparator, Condition, Logic, Operand, Path, Predicate, Projection, Term, Update,
};
use crate::limits::SUBSTITUTION_BYTES_MAX;
use crate::value::{Value, check_name};

const OPERATORS: [&str; 13] = [
    "EQ",
    "NE",
    "LE",
    "LT",
    "GE",
    "GT",
    "NOT_NULL",
    "NULL",
    "CONTAINS",
    "NOT_CONTAINS",
    "BEGINS_WITH",
    "IN",
    "BETWEEN",
];

/// Rejects a request with both styles. As in DynamoDB, `KeyConditions` goes with either.
pub(super) fn check_style(parameters: &Parameters<'_>) -> Result<(), Error> {
    let first = |names: &[&'static str]| names.iter().copied().find(|name| parameters.has(name));
    let old = first(&[
        "AttributesToGet",
        "AttributeUpdates",
        "ConditionalOperator",
        "Expected",
        "QueryFilter",
        "ScanFilter",
    ]);
    let new = || {
        first(&[
            "ConditionExpression",
            "FilterExpression",
            "KeyConditionExpression",
            "ProjectionExpression",
            "UpdateExpression",
        ])
    };
    if let Some(old) = old
        && let Some(new) = new()
    {
        reject!("a request cannot have both {old} and {new}: use only expressions");
    }
    Ok(())
}

/// `AttributesToGet`.
pub(super) fn projection(parameters: &mut Parameters<'_>) -> Result<Option<Projection>, Error> {
    parameters.optional("AttributesToGet", |node, name| {
        let mut paths = Vec::new();
        for node in node.array(name)? {
            let attribute = node.text(name)?;
            check_name(&attribute).map_err(|error| error.within(name))?;
            paths.push(Path::to(&attribute));
        }
        if paths.is_empty() {
            reject!("{name} is empty: omit the parameter instead");
        }
        Projection::of(paths).map_err(|error| error.within(name))
    })
}

/// `AttributeUpdates`.
pub(super) fn update(parameters: &mut Parameters<'_>) -> Result<Update, Error> {
    by_attribute(parameters, "AttributeUpdates", change).map(Update::of)
}

/// `Expected`, with `ConditionalOperator`.
pub(super) fn expected(parameters: &mut Parameters<'_>) -> Result<Option<Condition>, Error> {
    let parts = by_attribute(parameters, "Expected", expectation)?;
    join(parameters, "Expected", parts)
}

/// `QueryFilter` or `ScanFilter`, with `ConditionalOperator`.
pub(super) fn filter(
    parameters: &mut Parameters<'_>,
    name: &str,
) -> Result<Option<Condition>, Error> {
    let parts = by_attribute(parameters, name, comparison)?;
    join(parameters, name, parts)
}

/// `KeyConditions`.
pub(super) fn key_condition(parameters: &mut Parameters<'_>) -> Result<Option<Condition>, Error> {
    let parts = by_attribute(parameters, "KeyConditions", comparison)?;
    Ok((!parts.is_empty()).then(|| Condition(Logic::And(parts.into_values().collect()))))
}

/// Reads a map from attribute names to objects. A missing map is empty.
fn by_attribute<T>(
    parameters: &mut Parameters<'_>,
    name: &str,
    reader: fn(&mut Parameters<'_>, &str) -> Result<T, Error>,
) -> Result<BTreeMap<String, T>, Error> {
    let (mut all, mut bytes) = (BTreeMap::new(), 0);
    for (attribute, node) in parameters.optional(name, Node::object)?.unwrap_or_default() {
        check_name(&attribute).map_err(|error| error.within(name))?;
        bytes += attribute.len() + node.bytes();
        if bytes > SUBSTITUTION_BYTES_MAX {
            reject!("{name} exceeds {SUBSTITUTION_BYTES_MAX} bytes: use fewer or smaller values");
        }
        let read = Parameters::read(node, name, |p| reader(p, &attribute));
        let read = read.map_err(|e| e.within(&format!("{} in {name}", quote(&attribute))))?;
        if all.insert(attribute.to_string(), read).is_some() {
            reject!("{name} has {} twice: send each attribute once", quote(&attribute));
        }
    }
    Ok(all)
}

fn join(
    parameters: &mut Parameters<'_>,
    name: &str,
    parts: BTreeMap<String, Logic>,
) -> Result<Option<Condition>, Error> {
    let parts: Vec<Logic> = parts.into_values().collect();
    match (parameters.choice("ConditionalOperator", &["AND", "OR"])?, parts.is_empty()) {
        (None, true) => Ok(None),
        (Some(_), true) => reject!("ConditionalOperator needs conditions in {name}: remove it"),
        (Some("OR"), false) => Ok(Some(Condition(Logic::Or(parts)))),
        (_, false) => Ok(Some(Condition(Logic::And(parts)))),
    }
}

fn change(parameters: &mut Parameters<'_>, attribute: &str) -> Result<Change, Error> {
    let action = parameters.choice("Action", &["PUT", "ADD", "DELETE"])?.unwrap_or("PUT");
    Ok(match (action, parameters.optional("Value", value)?) {
        ("DELETE", None) => Change::Remove,
        (_, None) => reject!("{action} needs a Value"),
        ("PUT", Some(value)) => Change::Set(Term::Value(value)),
        ("DELETE", Some(set)) if set.is_set() => Change::Delete(set),
        ("ADD", Some(value)) if value.is_set() || matches!(value, Value::N(_)) => {
            Change::Add(value)
        }
        // Unlike the ADD of expressions, this one appends to lists.
        ("ADD", Some(list @ Value::L(_))) => {
            let empty = Box::new(Term::Value(Value::L(Vec::new())));
            let old = Term::IfNotExists(Path::to(attribute), empty);
            Change::Set(Term::ListAppend(Box::new([old, Term::Value(list)])))
        }
        (_, Some(other)) => reject!("{action} cannot take a Value of type {}", other.type_name()),
    })
}

fn expectation(parameters: &mut Parameters<'_>, attribute: &str) -> Result<Logic, Error> {
    let operator = parameters.choice("ComparisonOperator", &OPERATORS)?;
    let exists = parameters.optional("Exists", Node::flag)?;
    let one = parameters.optional("Value", value)?;
    match (operator, exists, one, parameters.optional("AttributeValueList", values)?) {
        (Some(operator), None, None, list) => {
            compare(attribute, operator, list.unwrap_or_default())
        }
        (Some(operator), None, Some(one), None) => compare(attribute, operator, vec![one]),
        (None, None | Some(true), Some(one), None) => compare(attribute, "EQ", vec![one]),
        (None, Some(false), None, None) => compare(attribute, "NULL", Vec::new()),
        _ => {
            reject!("send either a Value, or Exists=false, or a ComparisonOperator with its values")
        }
    }
}

fn comparison(parameters: &mut Parameters<'_>, attribute: &str) -> Result<Logic, Error> {
    let operator = parameters.choice("ComparisonOperator", &OPERATORS)?;
    let list = parameters.optional("AttributeValueList", values)?.unwrap_or_default();
    compare(attribute, operator.ok_or_else(|| missing("ComparisonOperator"))?, list)
}

fn compare(attribute: &str, operator: &str, values: Vec<Value>) -> Result<Logic, Error> {
    check_types(operator, &values)?;
    let path = || Operand::Path(Path::to(attribute));
    let operand = |value: &Value| Operand::Value(value.clone());
    let holds = |predicate| Logic::Predicate(Box::new(predicate));
    let fails = |predicate| Logic::Not(Box::new(holds(predicate)));
    let by = |comparator, value| holds(Predicate::Compare(path(), comparator, operand(value)));
    Ok(match (operator, &values[..]) {
        ("EQ", [value]) => by(Comparator::Equal, value),
        ("NE", [value]) => by(Comparator::NotEqual, value),
        ("LE", [value]) => by(Comparator::LessOrEqual, value),
        ("LT", [value]) => by(Comparator::Less, value),
        ("GE", [value]) => by(Comparator::GreaterOrEqual, value),
        ("GT", [value]) => by(Comparator::Greater, value),
        ("NOT_NULL", []) => holds(Predicate::Exists(path())),
        ("NULL", []) => fails(Predicate::Exists(path())),
        ("CONTAINS", [part]) => holds(Predicate::Contains(path(), operand(part))),
        // Unlike `NOT contains(…)`, this is false for a missing attribute.
        ("NOT_CONTAINS", [part]) => Logic::And(vec![
            holds(Predicate::Exists(path())),
            fails(Predicate::Contains(path(), operand(part))),
        ]),
        ("BEGINS_WITH", [prefix]) => holds(Predicate::BeginsWith(path(), operand(prefix))),
        ("IN", [_, ..]) => holds(Predicate::In(path(), values.iter().map(operand).collect())),
        ("BETWEEN", [low, high]) if low.order(high).is_some_and(|order| order.is_gt()) => {
            reject!("the lower bound of BETWEEN exceeds the upper bound: swap them")
        }
        ("BETWEEN", [low, high]) => holds(Predicate::Between(path(), operand(low), operand(high))),
        _ => reject!("{} is the wrong number of values for {operator}", values.len()),
    })
}

fn check_types(operator: &str, values: &[Value]) -> Result<(), Error> {
    let allowed: &[&str] = match operator {
        "EQ" | "NE" | "NULL" | "NOT_NULL" => return Ok(()),
        "BEGINS_WITH" => &["S", "B"],
        "CONTAINS" | "NOT_CONTAINS" => &["S", "N", "B", "BOOL", "NULL"],
        _ => &["S", "N", "B"],
    };
    for found in values.iter().map(Value::type_name) {
        if !allowed.contains(&found) {
            reject!("{operator} cannot take a value of type {found}: use {}", allowed.join(" or "));
        }
        if found != values[0].type_name() {
            reject!("the values of {operator} must have the same type");
        }
    }
    Ok(())
}

fn value(node: Node<'_>, _: &str) -> Result<Value, Error> {
    attribute::value(node, 1)
}

fn values(node: Node<'_>, name: &str) -> Result<Vec<Value>, Error> {
    node.array(name)?.into_iter().map(|node| value(node, name)).collect()
}
