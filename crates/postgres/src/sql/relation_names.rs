//! Finds the table or index to which a file belongs. It reads only catalogs, and locks no user's table.

use quorate_core::visible;
use quorate_wal::Relation;
use quorate_wal::page::{Fork, RelationFile};

use super::{Admin, from_hex};
use crate::base::Error;

/// Names in `SQL_ASCII` can have any bytes.
const ENCODING: &str =
    "CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END";

impl Admin {
    /// Describes the relation of a file, such as `table public.orders in database shop`. `None`: no
    /// committed relation has that file.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn relation_of(&self, path: &str) -> Result<Option<String>, Error> {
        let Some(RelationFile { relation, fork, .. }) = RelationFile::parse(path) else {
            return Ok(None);
        };
        let Relation(space, database, file) = relation;
        // Any database knows the shared catalogs.
        let sql = format!(
            "SELECT datname, datallowconn FROM pg_database \
             WHERE oid = {database} OR {database} = 0 AND datname = current_database()"
        );
        let rows = self.questions.ask("find a database", &sql).await?.rows;
        let Some(name) = rows.first().and_then(|row| row.get(0)) else { return Ok(None) };
        let relation = match rows[0].get(1) {
            Some("t") => {
                let session = self.background(name).await?;
                let rows = session.rows("find a relation", &description(space, file)).await?;
                rows.first().and_then(|row| row.get(0)).map(from_hex)
            }
            _ => Some("a relation".to_owned()),
        };
        let part = match fork {
            Fork::Main | Fork::Init => "",
            Fork::FreeSpace => "free space map of ",
            Fork::Visibility => "visibility map of ",
        };
        let place = if database == 0 { String::new() } else { format!(" in database {name}") };
        // Backticks mark Quorate's own commands in a finding, and users choose these names.
        Ok(relation.map(|it| visible::line(&format!("{part}{it}{place}")).replace('`', "'")))
    }
}

/// Nobody knows a TOAST table by its name, so this names the table whose values it holds.
fn description(space: u32, file: u32) -> String {
    format!(
        "SELECT encode(convert_to(format('%s %I.%I', \
           CASE c.relkind WHEN 'i' THEN 'index' WHEN 'S' THEN 'sequence' \
             WHEN 'm' THEN 'materialized view' WHEN 't' THEN 'TOAST table of' ELSE 'table' END, \
           nspname, coalesce(owner.relname, c.relname)), {ENCODING}), 'hex') \
         FROM pg_class c LEFT JOIN pg_class owner ON owner.reltoastrelid = c.oid \
         JOIN pg_namespace n ON n.oid = coalesce(owner.relnamespace, c.relnamespace) \
         WHERE c.oid = (SELECT pg_filenode_relation('{space}', '{file}'))"
    )
}
