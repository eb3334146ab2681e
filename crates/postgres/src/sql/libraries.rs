//! Shared libraries that functions need. Replication copies the functions, but not these files.

use super::Admin;
use super::connection::{Answer, Pool};
use crate::Error;

/// Looks for each library where PostgreSQL does ("C-Language Functions" in its manual). Version 18
/// also searches `dynamic_library_path` for names that begin with `$libdir/`.
const MISSING: &str = r#"
WITH needed AS MATERIALIZED (SELECT DISTINCT probin FROM pg_proc WHERE oid >= 16384 AND probin <> '')
SELECT regexp_replace(probin, '^.*/', '') FROM needed WHERE NOT EXISTS (
    SELECT FROM (
        SELECT probin UNION ALL
        SELECT directory || '/' || replace(probin, '$libdir/', '')
        FROM string_to_table(current_setting('dynamic_library_path'), ':') directory
    ) AS place(path), unnest('{.so,""}'::text[]) suffix
    WHERE NOT (pg_stat_file(
        replace(path, '$libdir', (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR')) || suffix,
        true
    )).isdir
)"#;

impl Admin {
    /// The databases that accept connections, if this server is a standby. Otherwise none.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn replayed_databases(&self) -> Result<Vec<String>, Error> {
        let sql = "SELECT datname FROM pg_database \
                   WHERE datallowconn AND NOT datistemplate AND pg_is_in_recovery()";
        Ok(names(&self.questions.ask("list the databases", sql).await?))
    }

    /// The libraries that functions of a database need and this host lacks. Only a superuser may
    /// look at these files. The query loads no library.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn missing_libraries(&self, database: &str) -> Result<Vec<String>, Error> {
        let pool = Pool::of_database(&self.options, &self.superuser, database);
        Ok(names(&pool.ask("look for the libraries of functions", MISSING).await?))
    }
}

fn names(answer: &Answer) -> Vec<String> {
    answer.rows.iter().filter_map(|row| row.get(0)).map(str::to_owned).collect()
}
