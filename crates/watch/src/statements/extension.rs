//! Finds a database with the extension, or the steps that would enable it.

use std::cmp::Reverse;
use std::sync::Arc;

use crate::limits::REPORT_WAIT;
use crate::session::{Failure, Row, Session, ask};
use crate::{Shared, sampler};

const NAME: &str = "pg_stat_statements";
/// The database that is searched first.
const USUAL: &str = "postgres";
/// Databases that are searched, the busiest first.
const SEARCHED_MAX: usize = 8;

/// The schema, whether it is safe, and whether the version is at least 1.9. A schema's owner could
/// replace the extension's function, and so run code in a superuser's session.
const SCHEMA: &str = "
SELECT quote_ident(nspname), rolsuper AND has_schema_privilege(n.oid, 'USAGE'), extversion !~ '^1[.][0-8]$'
FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace JOIN pg_database ON datname = current_database()
  JOIN pg_roles r ON r.oid = CASE nspowner WHEN 'pg_database_owner'::regrole::oid THEN datdba ELSE nspowner END
WHERE extname = 'pg_stat_statements'";

#[derive(Default)]
pub(super) struct Extension {
    /// The database that had it last.
    home: Option<String>,
}

pub(super) fn is_loaded(shared: &Shared) -> bool {
    shared.memory().libraries.contains(NAME)
}

impl Extension {
    /// Runs a query, which gets the extension's quoted schema.
    pub(super) async fn rows(
        &mut self,
        shared: &Shared,
        query: impl Fn(&str) -> String,
    ) -> Result<Vec<Row>, Failure> {
        ask(&shared.sampler, sampler::Question::Databases, REPORT_WAIT).await?;
        if !is_loaded(shared) {
            return Err(Failure::Disabled(how_to_load(&shared.memory().libraries)));
        }
        let databases = Arc::clone(&shared.memory().databases);
        let mut open = Vec::from_iter(databases.values().filter(|it| it.is_open));
        open.sort_by_key(|it| {
            (Some(&it.name) != self.home.as_ref(), it.name != USUAL, Reverse(it.work))
        });
        let mut obstacle = None;
        for database in open.into_iter().take(SEARCHED_MAX) {
            let name = &database.name;
            if !database.is_free {
                if name == USUAL || Some(name) == self.home.as_ref() {
                    let why = format!(
                        "database {name} is locked, or near its CONNECTION LIMIT: try again"
                    );
                    obstacle.get_or_insert(Failure::Passing(why));
                }
                continue;
            }
            let session = Session::open(shared, Some(name)).await?;
            let found = schema(&session, name).await;
            let rows = match &found {
                Ok(Some(schema)) => Some(session.rows(&query(schema)).await),
                Ok(None) | Err(_) => None,
            };
            session.close().await;
            if let Some(rows) = rows {
                self.home = Some(name.clone());
                return rows;
            }
            obstacle = obstacle.or(found.err());
        }
        Err(obstacle.unwrap_or_else(|| {
            Failure::Disabled(format!("{NAME} is loaded. Now run {}", create()))
        }))
    }
}

async fn schema(session: &Session, database: &str) -> Result<Option<String>, Failure> {
    let rows = session.rows(SCHEMA).await?;
    let Some(row) = rows.first() else { return Ok(None) };
    let needs = "needs a schema that a superuser owns, and that pg_monitor may use";
    let remedy = match (row.is_true(1), row.is_true(2)) {
        (true, true) => return Ok(Some(row.get(0))),
        (true, false) => format!("is too old. Run `ALTER EXTENSION {NAME} UPDATE` there"),
        (false, _) if database == USUAL => {
            format!("{needs}. Move it with `ALTER EXTENSION`, or grant `USAGE`")
        }
        (false, _) => format!("{needs}. Or run {}", create()),
    };
    Err(Failure::Disabled(format!("{NAME} in database {database} {remedy}")))
}

fn create() -> String {
    format!("`CREATE EXTENSION {NAME}` in the database {USUAL}, from where it covers all databases")
}

/// The command keeps the libraries that are loaded.
fn how_to_load(libraries: &str) -> String {
    let list = match libraries.trim() {
        "" => NAME.to_owned(),
        others => format!("'{},{NAME}'", others.replace('\'', r"'\''")),
    };
    format!(
        "{NAME} is not loaded. Run `quorate config set postgresql.shared_preload_libraries {list}` and \
         `quorate restart --rolling`, then {}",
        create()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_keeps_other_libraries() {
        assert!(how_to_load("").contains("libraries pg_stat_statements`"));
        assert!(
            how_to_load("citus, $libdir/x").contains(" 'citus, $libdir/x,pg_stat_statements'`")
        );
    }
}
