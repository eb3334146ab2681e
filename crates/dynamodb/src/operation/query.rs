//! Turns the key condition of a `Query` into a range of stored keys.

use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::RangeBounds;

use super::Reading;
use crate::error::{Error, quote, reject};
use crate::expression::{Comparator, Condition, Logic, Operand, Predicate};
use crate::limits::{HASH_KEY_BYTES_MAX, RANGE_KEY_BYTES_MAX};
use crate::table::{KeyAttribute, Schema};
use crate::value::{Item, Value};

/// The key condition and the direction of a `Query`.
#[derive(Debug, Clone, PartialEq)]
pub struct Query {
    /// At most one test for each attribute.
    tests: Vec<(String, Test)>,
    reverse: bool,
}

/// The keys that a `Query` reads, after its `ExclusiveStartKey`.
///
/// `from` never exceeds `to`, whatever the direction. If the two bounds are equal, at most one is
/// excluded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span {
    pub hash: Vec<u8>,
    /// The lower bound of [`Key::range`](crate::Key::range).
    pub from: Bound<Vec<u8>>,
    pub to: Bound<Vec<u8>>,
    /// Whether to read from `to` down to `from`.
    pub reverse: bool,
}

#[derive(Debug, Clone, PartialEq)]
enum Test {
    Equal(Value),
    Within(Bound<Value>, Bound<Value>),
    Prefix(Value),
}

type Bounds = (Bound<Vec<u8>>, Bound<Vec<u8>>);

impl Query {
    /// The keys to read. Runs all checks that need the schema.
    pub fn span(&self, reading: &Reading, schema: &Schema) -> Result<Span, Error> {
        let span = self.whole_span(reading, schema)?;
        match &reading.start {
            Some(start) => span.after(start, schema).map_err(|e| e.within("ExclusiveStartKey")),
            None => Ok(span),
        }
    }

    /// As [`Self::span`], but ignores `ExclusiveStartKey`: items can share the key of an index.
    pub fn whole_span(&self, reading: &Reading, schema: &Schema) -> Result<Span, Error> {
        let test = |key: &KeyAttribute| self.tests.iter().find(|(name, _)| *name == key.name);
        let Some((_, Test::Equal(hash))) = test(&schema.hash) else {
            let name = quote(&schema.hash.name);
            reject!("KeyConditionExpression must compare the partition key {name} with =");
        };
        if let Some((name, _)) = self.tests.iter().find(|(name, _)| !schema.is_key(name)) {
            reject!(
                "{} is not a key attribute: move its condition to FilterExpression",
                quote(name)
            );
        }
        if let Some(filter) = &reading.filter
            && let Some(key) = schema.attributes().find(|key| filter.reads(&key.name))
        {
            let name = quote(&key.name);
            reject!("FilterExpression uses the key attribute {name}: use KeyConditionExpression");
        }
        let (from, to) = match schema.range.as_ref().and_then(|key| Some((key, test(key)?))) {
            Some((key, (_, test))) => test.bounds(key)?,
            None => (Unbounded, Unbounded),
        };
        let hash = schema.hash.encode(hash, HASH_KEY_BYTES_MAX)?;
        Ok(Span { hash, from, to, reverse: self.reverse })
    }

    pub(crate) fn new(condition: Condition, reverse: bool) -> Result<Self, Error> {
        let parts = match condition.0 {
            Logic::And(parts) => parts,
            single => vec![single],
        };
        let tests = parts.into_iter().map(key_test).collect::<Result<Vec<_>, _>>()?;
        if tests.len() > 2 || (tests.len() == 2 && tests[0].0 == tests[1].0) {
            reject!("each key attribute can have only one condition: use BETWEEN for two bounds");
        }
        Ok(Self { tests, reverse })
    }
}

impl Span {
    /// Whether the span contains this sort key.
    pub fn contains(&self, range: &[u8]) -> bool {
        let bounds = (self.from.as_ref().map(Vec::as_slice), self.to.as_ref().map(Vec::as_slice));
        RangeBounds::<[u8]>::contains(&bounds, range)
    }

    fn after(mut self, start: &Item, schema: &Schema) -> Result<Self, Error> {
        let start = schema.key(start)?;
        if start.hash != self.hash || !self.contains(&start.range) {
            reject!("the starting key must meet the key condition: use the LastEvaluatedKey");
        }
        *(if self.reverse { &mut self.to } else { &mut self.from }) = Excluded(start.range);
        Ok(self)
    }
}

impl Test {
    fn bounds(&self, key: &KeyAttribute) -> Result<Bounds, Error> {
        let encode = |value| key.encode(value, RANGE_KEY_BYTES_MAX);
        let bound = |bound| match bound {
            Included(value) => encode(value).map(Included),
            Excluded(value) => encode(value).map(Excluded),
            Unbounded => Ok(Unbounded),
        };
        Ok(match self {
            Self::Equal(value) => (bound(Included(value))?, bound(Included(value))?),
            Self::Within(from, to) => (bound(from.as_ref())?, bound(to.as_ref())?),
            Self::Prefix(value) => prefix_bounds(encode(value)?),
        })
    }
}

fn prefix_bounds(prefix: Vec<u8>) -> Bounds {
    let end = match prefix.iter().rposition(|&byte| byte < u8::MAX) {
        Some(at) => Excluded([&prefix[..at], &[prefix[at] + 1]].concat()),
        None => Unbounded,
    };
    (Included(prefix), end)
}

fn key_test(logic: Logic) -> Result<(String, Test), Error> {
    use Operand::{Path, Value};
    let Logic::Predicate(predicate) = logic else { return Err(unsupported()) };
    let (path, test) = match *predicate {
        Predicate::Compare(Path(path), comparator, Value(value)) => {
            (path, compare(comparator, value)?)
        }
        Predicate::Compare(Value(value), comparator, Path(path)) => {
            match compare(comparator, value)? {
                Test::Within(from, to) => (path, Test::Within(to, from)),
                symmetric => (path, symmetric),
            }
        }
        Predicate::Between(Path(path), Value(low), Value(high)) => {
            (path, Test::Within(Included(low), Included(high)))
        }
        Predicate::BeginsWith(Path(path), Value(prefix)) => (path, Test::Prefix(prefix)),
        _ => return Err(unsupported()),
    };
    if !path.steps.is_empty() {
        reject!("{path} is a nested path: use a key attribute");
    }
    Ok((path.attribute, test))
}

fn compare(comparator: Comparator, value: Value) -> Result<Test, Error> {
    match comparator {
        Comparator::Equal => Ok(Test::Equal(value)),
        Comparator::Less => Ok(Test::Within(Unbounded, Excluded(value))),
        Comparator::LessOrEqual => Ok(Test::Within(Unbounded, Included(value))),
        Comparator::Greater => Ok(Test::Within(Excluded(value), Unbounded)),
        Comparator::GreaterOrEqual => Ok(Test::Within(Included(value), Unbounded)),
        Comparator::NotEqual => Err(unsupported()),
    }
}

fn unsupported() -> Error {
    Error::validation(
        "Quorate does not support this condition: compare keys with values by =, <, <=, >, >=, \
         BETWEEN or begins_with, and use one AND at most",
    )
}
