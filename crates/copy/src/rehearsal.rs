//! Tries a copy's first steps where they change nothing, with the programs of the real copy.

use quorate_agent::database::Database;
use quorate_core::combinations::Checked;
use quorate_core::copies::ChosenTable;
use quorate_postgres::Mode;
use quorate_sql::{Conninfo, Error, Server, Session};
use quorate_subscription::{definitions, rehearsal, schemas};

use crate::start::dump;

/// Restores the other server's schema into an empty server like this cluster's.
pub(crate) async fn of_move_in(
    database: &Database,
    (other, here): (&Session, &Session),
    login: &Conninfo,
    name: &str,
) -> Result<Checked, Error> {
    let empty = match quorate_agent::database::rehearsal::empty_server(database).await {
        Ok(empty) => empty,
        // The real restore is one transaction, so its failure does no harm.
        Err(why) => {
            let notes =
                vec![format!("the schema was not tried, for lack of a scratch server: {why}")];
            return Ok(Checked { obstacles: Vec::new(), notes });
        }
    };
    let mut server = empty.server.clone();
    server.name.clone_from(&here.server.name);
    let checked = Box::pin(restore(database, (other, here), &server, login, name)).await;
    empty.process.stop(Mode::Immediate).await;
    checked
}

async fn restore(
    database: &Database,
    (other, here): (&Session, &Session),
    server: &Server,
    login: &Conninfo,
    name: &str,
) -> Result<Checked, Error> {
    let admin = server.open().await?;
    rehearsal::copy_roles(here, &admin).await?;
    if here.has_database(name).await? {
        definitions::create_like(&here.server.database(name).open().await?, &admin, name).await?;
    }
    let created = async {
        definitions::create_roles(other, &admin, login).await?;
        definitions::create_like(other, &admin, name).await
    };
    if let Err(why) = created.await {
        let obstacles = vec![format!("cannot create the roles and the database: {why}")];
        return Ok(Checked { obstacles, notes: Vec::new() });
    }
    let script = dump(database, name, Some(login), &[]).await?;
    let target = server.database(name).open().await?;
    let mut obstacles = rehearsal::load(&target, &script).await?;
    let mut notes = Vec::new();
    if obstacles.is_empty() {
        let views = rehearsal::failing_views(other, &target).await?;
        obstacles = [views.by_search_path, views.others].concat();
        notes = needs_acceptance(schemas::of_copy(other, &target, &[]).await?);
    }
    Ok(Checked { obstacles, notes })
}

/// Creates the missing tables on the other server, in a transaction that is rolled back.
pub(crate) async fn of_copy_out(
    database: &Database,
    (here, other): (&Session, &Session),
    chosen: &[ChosenTable],
    name: &str,
) -> Result<Checked, Error> {
    let missing = definitions::missing(here, other, chosen).await?;
    let script = match missing.is_empty() {
        true => String::new(),
        false => dump(database, name, None, &missing).await?,
    };
    Ok(match rehearsal::differences_after(here, other, chosen, (&script, &missing)).await {
        Ok((differences, colliding_keys)) => {
            let mut notes = needs_acceptance(differences);
            notes.extend(colliding_keys.map(|why| format!("after a switch, {why}")));
            Checked { obstacles: Vec::new(), notes }
        }
        Err(error @ Error::Sql { .. }) => {
            let obstacles = vec![format!(
                "cannot create the missing tables, because {error}. Create what they need there, or \
                 the tables themselves"
            )];
            Checked { obstacles, notes: Vec::new() }
        }
        Err(error) => return Err(error),
    })
}

fn needs_acceptance(differences: Vec<String>) -> Vec<String> {
    let note = |difference| {
        format!("{difference}. If that stays so, the switch needs --accept-differences")
    };
    differences.into_iter().map(note).collect()
}
