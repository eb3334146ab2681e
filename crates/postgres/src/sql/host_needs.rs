//! What a database needs from its host: locales, collations and shared libraries.

use std::collections::BTreeSet;

use quorate_core::fitness::{Collation, Defect};
use tokio_postgres::SimpleQueryRow;
use tokio_postgres::error::SqlState;

use super::connection::Pool;
use super::{Admin, literal};
use crate::Error;

/// Most characters of PostgreSQL's message in a defect, which travels in heartbeats.
const ERROR_CHARS_MAX: usize = 200;

/// One database for each default collation comes first, so that a difference shows early.
const DATABASES: &str = "
SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2
ORDER BY row_number() OVER (PARTITION BY datlocprovider, datcollate, datcollversion ORDER BY oid)";

/// The default collation, and those that objects use. `pg_depend` omits built-in ones, such as
/// `unicode`. The column with ICU's locale has another name from version 17 on.
const COLLATIONS: &str = "
SELECT 'pg_catalog.\"default\"', format('pg_database_collation_actual_version(%s)', oid),
    datlocprovider, coalesce(j ->> 'datlocale', j ->> 'daticulocale', datcollate), datcollversion
FROM pg_database d, to_jsonb(d) j WHERE datname = current_database()
UNION ALL
SELECT oid::regcollation::text, format('pg_collation_actual_version(%s)', oid),
    collprovider, coalesce(j ->> 'colllocale', j ->> 'colliculocale', collcollate), collversion
FROM pg_collation c, to_jsonb(c) j WHERE oid = ANY (ARRAY(
    SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass
    UNION SELECT unnest(indcollation::oid[]) FROM pg_index WHERE indexrelid >= 16384
    UNION SELECT unnest(partcollation::oid[]) FROM pg_partitioned_table))";

/// The libraries of functions, and those that roles and databases preload.
const LIBRARIES: &str = "
SELECT probin FROM pg_proc WHERE oid >= 16384 AND probin <> ''
UNION SELECT trim(name, ' \"') FROM pg_db_role_setting, unnest(setconfig) setting,
    string_to_table(substring(setting FROM '^session_preload_libraries=(.*)'), ',') name
WHERE trim(name, ' \"') <> ''";

/// What one database needs, and where this host falls short.
#[derive(Debug, Clone, Default)]
pub struct HostCheck {
    /// The collations in use that come from the host.
    pub collations: BTreeSet<Collation>,
    /// The libraries, as the catalogs name them.
    pub libraries: BTreeSet<String>,
    /// The defects.
    pub defects: BTreeSet<Defect>,
}

impl Admin {
    /// The databases that accept connections. A session in a template would hinder its users.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn databases_to_check(&self) -> Result<Vec<String>, Error> {
        Ok(first_column(&self.questions.ask("list the databases", DATABASES).await?.rows).collect())
    }

    /// Those of these libraries that this host lacks, with this `dynamic_library_path`.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn missing_libraries(
        &self,
        names: &BTreeSet<String>,
        path: Option<&str>,
    ) -> Result<Vec<String>, Error> {
        let set = path.map(|path| format!("SET dynamic_library_path = {}; ", literal(path)));
        let sql = set.unwrap_or_default() + &missing_libraries(names);
        let pool = Pool::superuser(&self.options, &self.superuser);
        Ok(first_column(&pool.ask("look for libraries", &sql).await?.rows).collect())
    }

    /// Opens a database and each collation in use, and looks for its libraries and the `preloaded`
    /// ones. Only a superuser may look at those files. It reads only catalogs, and loads no library.
    ///
    /// # Errors
    /// [`Error::Connect`] and [`Error::Sql`], unless the host is the cause.
    pub async fn check_host(
        &self,
        database: &str,
        preloaded: &[String],
    ) -> Result<HostCheck, Error> {
        let pool = Pool::of_database(&self.options, &self.superuser, database);
        let mut check = HostCheck::default();
        let collations = match pool.ask("list the collations in use", COLLATIONS).await {
            Ok(answer) => answer.rows,
            Err(error) => {
                check.defects.insert(blame_host(format!("database {database}"), error)?);
                return Ok(check);
            }
        };
        for row in &collations {
            check.add_collation(&pool, row).await?;
        }
        let needed = pool.ask("list the libraries in use", LIBRARIES).await?;
        check.libraries = first_column(&needed.rows).chain(preloaded.iter().cloned()).collect();
        if !check.libraries.is_empty() {
            let sql = missing_libraries(&check.libraries);
            let missing = pool.ask("look for libraries", &sql).await?;
            check.defects.extend(first_column(&missing.rows).map(|name| Defect::Library { name }));
        }
        Ok(check)
    }
}

impl HostCheck {
    async fn add_collation(&mut self, pool: &Pool, row: &SimpleQueryRow) -> Result<(), Error> {
        let [name, actual, provider, locale] = [0, 1, 2, 3].map(|at| row.get(at).unwrap_or(""));
        let provider = match provider {
            "i" => "icu",
            // These sort by code point on every host.
            "c" if locale == "C" || locale == "POSIX" || locale.starts_with("C.") => return Ok(()),
            "c" => "libc",
            _ => return Ok(()),
        };
        let version = row.get(4).map(str::to_owned);
        let needed = Collation { provider: provider.into(), locale: locale.into(), version };
        self.collations.insert(needed.clone());
        // glibc reports its version even for a locale that it lacks. Only a comparison loads that.
        let sql = format!("SELECT {actual}, 'a' < 'b' COLLATE {name}");
        self.defects.extend(match pool.row("open a collation", &sql).await {
            Ok(row) if row.get(0) == needed.version.as_deref() => None,
            Ok(row) => Some(Defect::Collation { needed, actual: row.get(0).map(str::to_owned) }),
            Err(error) => Some(blame_host(format!("the collation {name}"), error)?),
        });
        Ok(())
    }
}

/// A query of one line for those libraries that the host lacks.
///
/// It looks where PostgreSQL does ("C-Language Functions" in its manual). Version 18 also searches
/// `dynamic_library_path` for names that begin with `$libdir/`.
pub(crate) fn missing_libraries(names: &BTreeSet<String>) -> String {
    let names: Vec<_> = names.iter().map(|name| literal(name)).collect();
    format!(
        "SELECT regexp_replace(needed, '^.*/', '') AS answer \
         FROM unnest(ARRAY[{}]::text[]) needed WHERE NOT EXISTS ( \
             SELECT FROM ( \
                 SELECT needed UNION ALL \
                 SELECT directory || '/' || replace(needed, '$libdir/', '') \
                 FROM string_to_table(current_setting('dynamic_library_path'), ':') directory \
             ) AS place(path), unnest(ARRAY['.so', '']) suffix \
             WHERE NOT (pg_stat_file(replace(path, '$libdir', \
                 (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR')) || suffix, true)).isdir)",
        names.join(", ")
    )
}

/// The defect behind an error, or the error if it says nothing about the host.
fn blame_host(subject: String, error: Error) -> Result<Defect, Error> {
    let said = match &error {
        Error::Connect(source) | Error::Sql { source, .. } => source.as_db_error(),
        _ => None,
    };
    let Some(said) = said else { return Err(error) };
    let is_host = match *said.code() {
        // "database locale is incompatible with operating system" has no code of its own.
        SqlState::INTERNAL_ERROR => said.routine() == Some("CheckMyDatabase"),
        SqlState::UNDEFINED_FILE => said.file() == Some("dfmgr.c"),
        _ => false,
    };
    if !is_host && !said.file().is_some_and(|file| file.starts_with("pg_locale")) {
        return Err(error);
    }
    let text = said.detail().unwrap_or(said.message()).trim_end_matches('.');
    Ok(Defect::Locale { subject, error: text.chars().take(ERROR_CHARS_MAX).collect() })
}

fn first_column(rows: &[SimpleQueryRow]) -> impl Iterator<Item = String> + '_ {
    rows.iter().filter_map(|row| row.get(0)).map(str::to_owned)
}
