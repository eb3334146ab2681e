//! Items and the values of their attributes.

mod binary;
mod json;
mod number;
mod size;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use binary::Binary;
pub use json::{item_json, row_json};
pub use number::Number;
pub(crate) use size::{check_bytes, check_depth, check_name};
pub use size::{check_item, item_bytes};

/// Attributes by name.
pub type Item = BTreeMap<String, Value>;

/// The value of an attribute. Sets are never empty.
///
/// The postcard encoding is stored on disk, so the order of the variants must not change. Equal
/// values have equal encodings.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Value {
    S(String),
    N(Number),
    B(Binary),
    Bool(bool),
    Null,
    L(Vec<Value>),
    M(BTreeMap<String, Value>),
    SS(BTreeSet<String>),
    NS(BTreeSet<Number>),
    BS(BTreeSet<Binary>),
}

/// All results of [`Value::type_name`].
pub(crate) const TYPE_NAMES: [&str; 10] =
    ["S", "N", "B", "BOOL", "NULL", "L", "M", "SS", "NS", "BS"];

impl Value {
    /// The elements of a set, in ascending order. Returns `None` for other types.
    pub fn elements(&self) -> Option<Vec<Value>> {
        match self {
            Self::SS(set) => Some(set.iter().cloned().map(Self::S).collect()),
            Self::NS(set) => Some(set.iter().copied().map(Self::N).collect()),
            Self::BS(set) => Some(set.iter().cloned().map(Self::B).collect()),
            _ => None,
        }
    }

    /// Builds a set of the first element's type, and drops elements of other types. Returns `None`
    /// without a first element of type S, N or B.
    pub fn set_of(elements: Vec<Value>) -> Option<Value> {
        let mut set = match elements.first()? {
            Self::S(_) => Self::SS(BTreeSet::new()),
            Self::N(_) => Self::NS(BTreeSet::new()),
            Self::B(_) => Self::BS(BTreeSet::new()),
            _ => return None,
        };
        for element in elements {
            match (&mut set, element) {
                (Self::SS(set), Self::S(text)) => set.insert(text),
                (Self::NS(set), Self::N(number)) => set.insert(number),
                (Self::BS(set), Self::B(bytes)) => set.insert(bytes),
                _ => false,
            };
        }
        Some(set)
    }

    /// The name of the type in DynamoDB's JSON.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::S(_) => "S",
            Self::N(_) => "N",
            Self::B(_) => "B",
            Self::Bool(_) => "BOOL",
            Self::Null => "NULL",
            Self::L(_) => "L",
            Self::M(_) => "M",
            Self::SS(_) => "SS",
            Self::NS(_) => "NS",
            Self::BS(_) => "BS",
        }
    }

    pub(crate) fn is_set(&self) -> bool {
        matches!(self, Self::SS(_) | Self::NS(_) | Self::BS(_))
    }

    /// Compares two strings, two numbers or two binaries. Other pairs have no order.
    pub(crate) fn order(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::S(a), Self::S(b)) => Some(a.cmp(b)),
            (Self::N(a), Self::N(b)) => Some(a.cmp(b)),
            (Self::B(a), Self::B(b)) => Some(a.cmp(b)),
            _ => None,
        }
    }
}
