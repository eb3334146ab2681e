//! Finds the extensions of all databases that have functions in C.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Admin;
use crate::base::Error;

const FUNCTIONS: &str = "
SELECT DISTINCT extname, proname FROM pg_extension e
JOIN pg_depend ON refclassid = e.tableoid AND refobjid = e.oid AND deptype = 'e'
JOIN pg_proc p ON classid = p.tableoid AND objid = p.oid
WHERE prolang = (SELECT oid FROM pg_language WHERE lanname = 'c')";

/// The result of a search for such extensions.
#[derive(Debug, Default)]
pub struct ExtensionSearch {
    /// The names of their functions in C, by extension.
    pub functions: BTreeMap<String, BTreeSet<String>>,
    /// The databases that were locked, failed, or came too late.
    pub unread_databases: usize,
}

impl Admin {
    /// Searches one database after the other, until the time is over.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`] if it cannot list the databases.
    pub async fn compiled_extensions(&self, within: Duration) -> Result<ExtensionSearch, Error> {
        let found = self.in_each_database("list the extensions", FUNCTIONS, within).await?;
        let mut search = ExtensionSearch { unread_databases: found.unread, ..Default::default() };
        let rows = found.answers.iter().flatten();
        for (extension, function) in rows.filter_map(|row| row.get(0).zip(row.get(1))) {
            search.functions.entry(extension.to_owned()).or_default().insert(function.to_owned());
        }
        Ok(search)
    }
}
