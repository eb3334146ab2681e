//! Upgrades a server that has the cluster's schemas and no rows, with the programs of the real upgrade.
//!
//! ```text
//!   writer ── pg_dump ──▶ old version, empty ── pg_upgrade ──▶ new version, empty
//!      └──────────────────── comparison of definitions ───────────┘
//! ```

use quorate_agent::database::Database;
use quorate_agent::database::spare::Spare;
use quorate_agent::shared::progress::failed;
use quorate_core::combinations::Checked;
use quorate_postgres::{Dump, Mode, spare};
use quorate_sql::{Error, Server, Session};
use quorate_subscription::{definitions, rehearsal, schemas};

use crate::citus;
use crate::pairs::databases;

/// From this version on, `REFRESH` ignores the session's `search_path`.
const SAFE_REFRESH_VERSION: u32 = 17;

/// Whether a materialized view that one version refreshes may fail on the other.
pub(crate) fn restricts_refresh(from: u32, to: u32) -> bool {
    from < SAFE_REFRESH_VERSION && to >= SAFE_REFRESH_VERSION
}

/// The obstacles that the upgrade to a version would meet.
pub(crate) async fn rehearse(database: &Database, major: u32) -> Result<Checked, Error> {
    let writer = Server::local("the writer", database.admin.superuser_login("postgres"));
    let writer = writer.open().await?;
    let old = quorate_agent::database::rehearsal::empty_server(database).await?;
    let obstacles = Box::pin(restore(database, &writer, &old)).await?;
    if !obstacles.is_empty() {
        old.process.stop(Mode::Immediate).await;
        return Ok(Checked { obstacles, notes: Vec::new() });
    }
    let programs = database.spares.programs(major).await.map_err(failed)?;
    let new = quorate_agent::database::rehearsal::server(database, programs).await?;
    let checked = match Box::pin(convert(database, old, &new)).await {
        Ok(()) => compare(&writer, &new).await,
        Err(why) => Ok(Checked { obstacles: vec![why.to_string()], notes: Vec::new() }),
    };
    new.process.stop(Mode::Immediate).await;
    checked
}

/// Gives the empty server all roles and schemas. Returns the objects that it rejects.
async fn restore(database: &Database, writer: &Session, old: &Spare) -> Result<Vec<String>, Error> {
    let server = old.server.open().await?;
    let mut found = Vec::new();
    rehearsal::copy_roles(writer, &server).await?;
    // The dump has that schema too, because a region's tables depend on its functions.
    server.batch("DROP SCHEMA IF EXISTS quorate CASCADE").await?;
    for (name, _) in databases(writer).await? {
        definitions::create_like(&writer.server.database(&name).open().await?, &server, &name)
            .await?;
        let dump = Dump { database: &name, ..Dump::default() };
        let script = database.admin.dump_schemas(dump, |entry| !entry.contains(" quorate_upgrade"));
        let script = Box::pin(script).await.map_err(failed)?;
        let rejected = rehearsal::rejected_objects(&old.server.database(&name), &script).await?;
        found.extend(rejected.iter().map(|why| format!("database {name}: {why}")));
    }
    if !found.is_empty() {
        found.push(
            "pg_upgrade restores those objects too: correct them. If an extension lets only \
             pg_upgrade restore its objects, add --no-rehearsal"
                .to_owned(),
        );
    }
    Ok(found)
}

/// Takes the steps of a real upgrade, and leaves the new server running.
async fn convert(database: &Database, old: Spare, new: &Spare) -> Result<(), Error> {
    let login = old.admin.superuser_login("postgres");
    let superuser = login.get_user().unwrap_or_default();
    old.prepare_for_pg_upgrade().await?;
    citus::save(&old.server).await?;
    old.process.stop(Mode::Fast).await;
    let settings = database.config.spare_settings(None);
    spare::upgrade((&old.options, &new.options), superuser, &settings, |_| {})
        .await
        .map_err(failed)?;
    new.start(database, None).await?;
    spare::analyze(&new.options, superuser).await.map_err(failed)?;
    citus::restore(&new.server).await
}

async fn compare(writer: &Session, new: &Spare) -> Result<Checked, Error> {
    let mut found = Checked::default();
    for (name, _) in databases(writer).await? {
        let source = writer.server.database(&name).open().await?;
        let target = new.server.database(&name).open().await?;
        let within = |text: &String| format!("database {name}: {text}");
        let differences = schemas::of_rehearsed_upgrade(&source, &target).await?;
        found.obstacles.extend(differences.iter().map(|difference| {
            within(&format!("after pg_upgrade, {difference}: drop it, or create it anew"))
        }));
        if target.major >= SAFE_REFRESH_VERSION {
            let is_new = restricts_refresh(source.major, target.major);
            let list = if is_new { &mut found.obstacles } else { &mut found.notes };
            let views = rehearsal::failing_views(&source, &target).await?;
            list.extend(views.by_search_path.iter().map(within));
            found.notes.extend(views.others.iter().map(within));
        }
    }
    Ok(found)
}
