//! Tries a schema on a server that nobody uses, or in a transaction that is rolled back.

use quorate_core::copies::ChosenTable;
use quorate_logical::definitions::without_psql;
use quorate_sql::{Conninfo, Error, Server, Session};

use crate::limits::REHEARSED_REFRESH_MAX;
use crate::schemas::{self, at_most};
use crate::table::json;
use crate::{definitions, sequences};

/// What `pg_restore` writes before each object.
const HEADER: &str = "\n--\n-- Name: ";

/// The classes of SQLSTATEs whose errors do not depend on rows: a name or a right is missing, or a
/// feature is not supported.
const OF_DEFINITIONS: [&str; 3] = ["42", "3F", "0A"];

/// Gives an empty server the roles of a server of this node, with all their powers.
///
/// # Errors
/// Any [`Error`].
pub async fn copy_roles(from: &Session, to: &Session) -> Result<(), Error> {
    definitions::create_roles(from, to, &Conninfo::default()).await?;
    let powers = "SELECT format('ALTER ROLE %I SUPERUSER;', rolname) FROM pg_roles WHERE rolsuper";
    to.batch(&from.list::<String>(powers, &[]).await?.concat()).await
}

/// Loads a dump as a copy does. If that fails, returns each object that the server rejects.
///
/// # Errors
/// [`Error::Connection`].
pub async fn load(target: &Session, script: &str) -> Result<Vec<String>, Error> {
    let whole = match definitions::load(target, "", script, &[]).await {
        Err(error @ Error::Sql { .. }) => error,
        other => return other.map(|()| Vec::new()),
    };
    let found = rejected_objects(&target.server, script).await?;
    Ok(match found.is_empty() {
        true => vec![format!("cannot restore the schema in one transaction, because {whole}")],
        false => found,
    })
}

/// Runs a dump object by object, and returns those that the server rejects, each with the reason.
///
/// # Errors
/// [`Error::Connection`].
pub async fn rejected_objects(server: &Server, script: &str) -> Result<Vec<String>, Error> {
    let session = server.open().await?;
    let script = without_psql(script);
    let mut entries = script.split(HEADER);
    let mut found = Vec::new();
    session.batch(entries.next().unwrap_or_default()).await?;
    session.batch("SET synchronous_commit = off").await?;
    for entry in entries {
        let (title, sql) = entry.split_once('\n').unwrap_or((entry, ""));
        match session.batch(sql).await {
            Err(Error::Sql { message, .. }) => {
                found.push(format!("{} cannot be restored: {message}", object_of(title)));
            }
            other => other?,
        }
    }
    Ok(at_most(found, "objects that cannot be restored"))
}

/// The object in a title such as `by_name; Type: INDEX; Schema: public; Owner: app`.
fn object_of(title: &str) -> String {
    let (name, rest) = title.split_once("; Type: ").unwrap_or((title, ""));
    let (kind, rest) = rest.split_once("; Schema: ").unwrap_or((rest, ""));
    match rest.split("; Owner: ").next().filter(|schema| !["", "-"].contains(schema)) {
        Some(schema) => format!("{} {name} in schema {schema}", kind.to_lowercase()),
        None => format!("{} {name}", kind.to_lowercase()),
    }
}

/// The source's filled materialized views that a target without rows cannot refresh.
///
/// # Errors
/// Any [`Error`].
pub async fn failing_views(source: &Session, target: &Session) -> Result<Vec<String>, Error> {
    let mut found = Vec::new();
    let most = REHEARSED_REFRESH_MAX.as_millis();
    for view in definitions::filled_views(source).await? {
        let sql = format!("SET LOCAL statement_timeout = {most}; REFRESH MATERIALIZED VIEW {view}");
        match target.batch(&sql).await {
            Err(Error::Sql { message, code, .. }) => {
                let is_lasting = OF_DEFINITIONS.iter().any(|class| code.code().starts_with(class));
                found.extend(is_lasting.then(|| {
                    format!(
                        "{} cannot refresh the materialized view {view}: {message}. Its functions \
                         get an empty search_path, unless ALTER FUNCTION … SET gives them one",
                        target.server.name
                    )
                }));
            }
            other => other?,
        }
    }
    Ok(at_most(found, "views that cannot be refreshed"))
}

/// The differences that the chosen tables would have after the target has run a dump of some relations.
///
/// # Errors
/// [`Error::Sql`] if the target rejects the dump, or any other [`Error`].
pub async fn differences_after(
    source: &Session,
    target: &Session,
    chosen: &[ChosenTable],
    (script, relations): (&str, &[String]),
) -> Result<Vec<String>, Error> {
    // Closing this session rolls its transaction back.
    let trial = target.server.open().await?;
    let creations = trial.list::<String>(definitions::SCHEMAS, &[&json(relations)]).await?.concat();
    trial.batch(&format!("BEGIN; {creations}\n{}", without_psql(script))).await?;
    let mut found = schemas::of_copy(source, &trial, chosen).await?;
    found.extend(sequences::colliding(source, &trial, chosen).await?);
    trial.batch("ROLLBACK").await.map(|()| found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_title_of_a_dump_names_its_object() {
        let index = object_of("by_name; Type: INDEX; Schema: public; Owner: app");
        assert_eq!(index, "index by_name in schema public");
        let trigger = object_of("audit; Type: EVENT TRIGGER; Schema: -; Owner: app");
        assert_eq!(trigger, "event trigger audit");
    }
}
