//! Evaluates conditions and filters.
//!
//! Evaluation cannot fail. A missing attribute or a wrong type makes a predicate false, except that
//! `<>` is then true.

use std::borrow::Cow;
use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::path::Path;
use crate::value::{Item, Number, Value};

/// A `ConditionExpression` or `FilterExpression`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Condition(pub(crate) Logic);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Logic {
    Predicate(Box<Predicate>),
    Not(Box<Logic>),
    And(Vec<Logic>),
    Or(Vec<Logic>),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Predicate {
    Compare(Operand, Comparator, Operand),
    Between(Operand, Operand, Operand),
    In(Operand, Vec<Operand>),
    Exists(Operand),
    HasType(Operand, String),
    BeginsWith(Operand, Operand),
    Contains(Operand, Operand),
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Comparator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Operand {
    Path(Path),
    Value(Value),
    Size(Path),
}

impl Condition {
    /// Whether the item meets the condition. A missing item counts as an item without attributes.
    pub fn holds(&self, item: &Item) -> bool {
        self.0.holds(item)
    }

    /// Whether a path of the condition begins with this attribute.
    pub(crate) fn reads(&self, attribute: &str) -> bool {
        self.0.reads(attribute)
    }
}

impl Logic {
    fn holds(&self, item: &Item) -> bool {
        match self {
            Self::Predicate(predicate) => predicate.holds(item),
            Self::Not(inner) => !inner.holds(item),
            Self::And(parts) => parts.iter().all(|part| part.holds(item)),
            Self::Or(parts) => parts.iter().any(|part| part.holds(item)),
        }
    }

    fn reads(&self, attribute: &str) -> bool {
        match self {
            Self::Predicate(predicate) => predicate.operands().iter().any(|operand| {
                matches!(operand, Operand::Path(p) | Operand::Size(p) if p.attribute == attribute)
            }),
            Self::Not(inner) => inner.reads(attribute),
            Self::And(parts) | Self::Or(parts) => parts.iter().any(|part| part.reads(attribute)),
        }
    }
}

impl Predicate {
    fn holds(&self, item: &Item) -> bool {
        let both = |a: &Operand, b: &Operand, test: fn(&Value, &Value) -> bool| {
            a.evaluate(item).zip(b.evaluate(item)).is_some_and(|(a, b)| test(&a, &b))
        };
        let compare = |a, comparator, b| match comparator {
            Comparator::Equal => both(a, b, Value::eq),
            Comparator::NotEqual => !both(a, b, Value::eq),
            Comparator::Less => both(a, b, less),
            Comparator::LessOrEqual => both(a, b, at_most),
            Comparator::Greater => both(b, a, less),
            Comparator::GreaterOrEqual => both(b, a, at_most),
        };
        match self {
            Self::Compare(a, comparator, b) => compare(a, *comparator, b),
            Self::Between(a, low, high) => both(low, a, at_most) && both(a, high, at_most),
            Self::In(a, list) => a.evaluate(item).is_some_and(|a| {
                list.iter().any(|candidate| candidate.evaluate(item).is_some_and(|b| a == b))
            }),
            Self::Exists(a) => a.evaluate(item).is_some(),
            Self::HasType(a, name) => a.evaluate(item).is_some_and(|a| a.type_name() == name),
            Self::BeginsWith(a, b) => both(a, b, begins_with),
            Self::Contains(a, b) => both(a, b, contains),
        }
    }

    fn operands(&self) -> Vec<&Operand> {
        match self {
            Self::Exists(a) | Self::HasType(a, _) => vec![a],
            Self::Compare(a, _, b) | Self::BeginsWith(a, b) | Self::Contains(a, b) => vec![a, b],
            Self::Between(a, low, high) => vec![a, low, high],
            Self::In(a, list) => std::iter::once(a).chain(list).collect(),
        }
    }
}

impl Operand {
    fn evaluate<'a>(&'a self, item: &'a Item) -> Option<Cow<'a, Value>> {
        match self {
            Self::Path(path) => path.find(item).map(Cow::Borrowed),
            Self::Value(value) => Some(Cow::Borrowed(value)),
            Self::Size(path) => size(path.find(item)?).map(Cow::Owned),
        }
    }
}

/// The function `size`. DynamoDB measures strings in UTF-16 code units here, not in bytes.
pub(super) fn size(value: &Value) -> Option<Value> {
    let size = match value {
        Value::S(text) => text.encode_utf16().count(),
        Value::B(bytes) => bytes.0.len(),
        Value::L(list) => list.len(),
        Value::M(map) => map.len(),
        Value::SS(set) => set.len(),
        Value::NS(set) => set.len(),
        Value::BS(set) => set.len(),
        Value::N(_) | Value::Bool(_) | Value::Null => return None,
    };
    Some(Value::N(Number::from(size as u64)))
}

fn less(a: &Value, b: &Value) -> bool {
    a.order(b).is_some_and(Ordering::is_lt)
}

fn at_most(a: &Value, b: &Value) -> bool {
    a.order(b).is_some_and(Ordering::is_le)
}

fn begins_with(whole: &Value, prefix: &Value) -> bool {
    match (whole, prefix) {
        (Value::S(whole), Value::S(prefix)) => whole.starts_with(prefix),
        (Value::B(whole), Value::B(prefix)) => whole.0.starts_with(&prefix.0),
        _ => false,
    }
}

fn contains(whole: &Value, part: &Value) -> bool {
    // The standard library has a linear-time search only for strings.
    let as_text = |bytes: &[u8]| bytes.iter().copied().map(char::from).collect::<String>();
    match (whole, part) {
        (Value::S(whole), Value::S(part)) => whole.contains(part),
        (Value::B(whole), Value::B(part)) => {
            part.0.len() <= whole.0.len() && as_text(&whole.0).contains(&as_text(&part.0))
        }
        (Value::SS(set), Value::S(element)) => set.contains(element),
        (Value::NS(set), Value::N(element)) => set.contains(element),
        (Value::BS(set), Value::B(element)) => set.contains(element),
        (Value::L(list), element) => list.contains(element),
        _ => false,
    }
}
