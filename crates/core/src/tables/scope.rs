//! The limits of an access key.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::because::list;

/// Most names in a scope. A prefix covers any number of tables.
const NAMES_MAX: usize = 32;
/// Longest name, as for tables.
const NAME_BYTES_MAX: usize = 255;

/// The tables and operations that an access key allows. The default allows everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TablesKeyScope")]
pub struct Scope {
    /// Names of tables, or prefixes that end in `*`. Empty: all tables.
    pub tables: Vec<String>,
    /// Whether the key can only read.
    pub read_only: bool,
}

impl Scope {
    /// Whether the key has any limit.
    pub fn is_limited(&self) -> bool {
        self.read_only || !self.tables.is_empty()
    }

    /// Whether the key may use this table.
    pub fn covers(&self, table: &str) -> bool {
        let matches = |name: &String| {
            name.strip_suffix('*').map_or(name == table, |prefix| table.starts_with(prefix))
        };
        self.tables.is_empty() || self.tables.iter().any(matches)
    }

    /// The scope for people, such as "reads carts and orders".
    pub fn words(&self) -> String {
        let tables =
            if self.tables.is_empty() { "all tables".to_owned() } else { list(&self.tables) };
        format!("{} {tables}", if self.read_only { "reads" } else { "reads and writes" })
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if self.tables.len() > NAMES_MAX {
            return Err(format!(
                "an access key names at most {NAMES_MAX} tables: use a prefix, such as 'shop-*'"
            ));
        }
        let is_valid = |name: &String| {
            (1..=NAME_BYTES_MAX).contains(&name.len())
                && name.strip_suffix('*').unwrap_or(name).chars().all(super::is_plain)
        };
        let advice =
            "name tables with letters, digits, '-', '_' or '.', and use '*' only at the end";
        if self.tables.iter().all(is_valid) { Ok(()) } else { Err(advice.to_owned()) }
    }
}
