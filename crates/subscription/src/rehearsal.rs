//! Tries a schema on a server that nobody uses, or in a transaction that is rolled back.

use quorate_core::copies::ChosenTable;
use quorate_logical::definitions::without_psql;
use quorate_logical::dump;
use quorate_sql::{Conninfo, Error, Server, Session};
use tokio_postgres::error::SqlState;

use crate::limits::REHEARSED_REFRESH_MAX;
use crate::schemas::{self, at_most};
use crate::table::json;
use crate::{definitions, sequences};

/// The classes of SQLSTATEs whose errors do not depend on rows: a name or a right is missing, or a
/// feature is not supported.
const OF_DEFINITIONS: [&str; 3] = ["42", "3F", "0A"];

/// The errors that a `search_path` can cause. A setting that nobody has set gives the last one too.
const MISSING_NAMES: [SqlState; 3] =
    [SqlState::UNDEFINED_TABLE, SqlState::UNDEFINED_FUNCTION, SqlState::UNDEFINED_OBJECT];
const OF_SETTING: &str = "configuration parameter";

/// A sentence for each materialized view that cannot be refreshed.
pub struct FailingViews {
    /// Those whose functions do not find a name.
    pub by_search_path: Vec<String>,
    /// Those that may only need something of their usual session.
    pub others: Vec<String>,
}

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
    let (settings, entries) = dump::entries(&script);
    let mut found = Vec::new();
    session.batch(settings).await?;
    session.batch("SET synchronous_commit = off").await?;
    for entry in entries {
        match session.batch(entry.sql).await {
            Err(Error::Sql { message, .. }) => {
                found.push(format!("{entry} cannot be restored: {message}"));
            }
            other => other?,
        }
    }
    Ok(at_most(found, "objects that cannot be restored"))
}

/// The source's filled materialized views that a target cannot refresh. A view that the target has
/// filled keeps its rows.
///
/// # Errors
/// Any [`Error`].
pub async fn failing_views(source: &Session, target: &Session) -> Result<FailingViews, Error> {
    let mut by_search_path = Vec::new();
    let mut others = Vec::new();
    let most = REHEARSED_REFRESH_MAX.as_millis();
    for view in definitions::filled_views(source).await? {
        let is_filled = "SELECT relispopulated FROM pg_class WHERE oid = $1::regclass";
        let is_filled: bool = target.value(is_filled, &[&view]).await?;
        let sql =
            format!("BEGIN; SET LOCAL statement_timeout = {most}; {}", definitions::refresh(&view));
        let refreshed = target.batch(&sql).await;
        // Later views may read this one.
        target.batch(if is_filled { "ROLLBACK" } else { "COMMIT" }).await?;
        match refreshed {
            Err(Error::Sql { message, code, .. }) => {
                let is_lasting = OF_DEFINITIONS.iter().any(|class| code.code().starts_with(class));
                let lacks_name = MISSING_NAMES.contains(&code) && !message.contains(OF_SETTING);
                let server = &target.server.name;
                let text =
                    format!("{server} cannot refresh the materialized view {view}: {message}");
                if lacks_name {
                    by_search_path.push(format!(
                        "{text}. Its functions get an empty search_path, unless ALTER FUNCTION … \
                         SET gives them one"
                    ));
                } else if is_lasting {
                    others.push(text);
                }
            }
            other => other?,
        }
    }
    let [by_search_path, others] =
        [by_search_path, others].map(|it| at_most(it, "views that cannot be refreshed"));
    Ok(FailingViews { by_search_path, others })
}

/// The differences that the chosen tables would have after the target has run a dump of some relations,
/// and the keys that would collide.
///
/// # Errors
/// [`Error::Sql`] if the target rejects the dump, or any other [`Error`].
pub async fn differences_after(
    source: &Session,
    target: &Session,
    chosen: &[ChosenTable],
    (script, relations): (&str, &[String]),
) -> Result<(Vec<String>, Option<String>), Error> {
    // Closing this session rolls its transaction back.
    let trial = target.server.open().await?;
    let creations = trial.list::<String>(definitions::SCHEMAS, &[&json(relations)]).await?.concat();
    trial.batch(&format!("BEGIN; {creations}\n{}", without_psql(script))).await?;
    let found = schemas::of_copy(source, &trial, chosen).await?;
    let colliding = sequences::colliding(source, &trial, chosen).await?;
    trial.batch("ROLLBACK").await.map(|()| (found, colliding))
}
