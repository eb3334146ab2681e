//! The unlogged tables, which every change or restart of the writer empties.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::endpoint::{LOOK, endpoints};

endpoints! {
    LOOK;
    /// The unlogged tables, which every change or restart of the writer empties.
    Unlogged: Get "/api/unlogged", () => UnloggedTables, errors [503];
}

/// The unlogged tables of all databases.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnloggedTables {
    /// How many were found.
    pub count: usize,
    /// The first ten, as `database.schema.table`.
    pub names: Vec<String>,
    /// How many databases could not be read in time. They may have more.
    pub unread_databases: usize,
}

impl UnloggedTables {
    /// Counts and names them, as part of a sentence. `None` if there is certainly none.
    pub fn describe(&self) -> Option<String> {
        let names = self.names.join(", ");
        let found = match (self.count, self.count.saturating_sub(self.names.len())) {
            (0, _) => None,
            (1, _) => Some(format!("1 unlogged table: {names}")),
            (all, 0) => Some(format!("{all} unlogged tables: {names}")),
            (all, more) => Some(format!("{all} unlogged tables: {names} and {more} more")),
        };
        let unread = match self.unread_databases {
            0 => return found,
            1 => "1 database that Quorate could not read".to_owned(),
            all => format!("{all} databases that Quorate could not read"),
        };
        Some(match found {
            Some(found) => format!("{found}, and any in {unread}"),
            None => format!("any unlogged tables in {unread}"),
        })
    }
}
