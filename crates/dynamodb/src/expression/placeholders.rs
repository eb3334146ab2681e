//! The `#names` and `:values` that the expressions of one request share.

use std::collections::BTreeMap;

use crate::error::{Error, quote, reject};
use crate::limits::{PLACEHOLDER_BYTES_MAX, SUBSTITUTION_BYTES_MAX};
use crate::value::{Item, Value};

pub(crate) struct Placeholders {
    names: Definitions<String>,
    values: Definitions<Value>,
    substituted_bytes: usize,
}

struct Definitions<T> {
    parameter: &'static str,
    /// Each placeholder's replacement, and whether an expression has used it.
    entries: BTreeMap<String, (T, bool)>,
}

impl Placeholders {
    pub(crate) fn new(names: BTreeMap<String, String>, values: Item) -> Self {
        Self {
            names: Definitions::new("ExpressionAttributeNames", names),
            values: Definitions::new("ExpressionAttributeValues", values),
            substituted_bytes: 0,
        }
    }

    /// Rejects placeholders that no expression has used.
    pub(crate) fn finish(self) -> Result<(), Error> {
        self.names.finish()?;
        self.values.finish()
    }

    pub(super) fn name(&mut self, placeholder: &str) -> Result<String, Error> {
        let name = self.names.get(placeholder)?;
        self.count(name.len())?;
        Ok(name)
    }

    pub(super) fn value(&mut self, placeholder: &str) -> Result<Value, Error> {
        let value = self.values.get(placeholder)?;
        self.count(value.bytes())?;
        Ok(value)
    }

    fn count(&mut self, bytes: usize) -> Result<(), Error> {
        self.substituted_bytes += bytes;
        if self.substituted_bytes > SUBSTITUTION_BYTES_MAX {
            reject!(
                "the placeholders expand to more than {SUBSTITUTION_BYTES_MAX} bytes: use fewer or \
                 smaller values"
            );
        }
        Ok(())
    }
}

impl<T: Clone> Definitions<T> {
    fn new(parameter: &'static str, entries: BTreeMap<String, T>) -> Self {
        let entries = entries.into_iter().map(|(key, entry)| (key, (entry, false))).collect();
        Self { parameter, entries }
    }

    fn get(&mut self, placeholder: &str) -> Result<T, Error> {
        if placeholder.len() > PLACEHOLDER_BYTES_MAX {
            let placeholder = quote(placeholder);
            reject!("the placeholder {placeholder} exceeds {PLACEHOLDER_BYTES_MAX} bytes");
        }
        let Some((entry, used)) = self.entries.get_mut(placeholder) else {
            reject!("{} is not defined: add it to {}", quote(placeholder), self.parameter);
        };
        *used = true;
        Ok(entry.clone())
    }

    fn finish(&self) -> Result<(), Error> {
        if let Some((key, _)) = self.entries.iter().find(|(_, (_, used))| !used) {
            reject!("{} is unused: remove it from {}", quote(key), self.parameter);
        }
        Ok(())
    }
}
