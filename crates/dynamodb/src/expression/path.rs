//! Document paths, such as `a.b[2]`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::quote;
use crate::value::{Item, Value};

/// A top-level attribute, and the steps from there to a nested value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Path {
    pub(crate) attribute: String,
    pub(crate) steps: Vec<Step>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Step {
    Name(String),
    Index(u32),
}

impl Path {
    /// A top-level attribute, whatever characters its name has.
    pub(crate) fn to(attribute: &str) -> Self {
        Self { attribute: attribute.to_owned(), steps: Vec::new() }
    }

    pub(super) fn find<'a>(&self, item: &'a Item) -> Option<&'a Value> {
        self.steps.iter().try_fold(item.get(&self.attribute)?, |value, step| match (value, step) {
            (Value::M(map), Step::Name(name)) => map.get(name),
            (Value::L(list), Step::Index(index)) => list.get(*index as usize),
            _ => None,
        })
    }
}

/// Writes the path for an error message: shortened, escaped and quoted.
impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let steps = self.steps.iter().map(|step| match step {
            Step::Name(name) => format!(".{name}"),
            Step::Index(index) => format!("[{index}]"),
        });
        f.write_str(&quote(&(self.attribute.clone() + &steps.collect::<String>())))
    }
}
