//! Lets the users' subscriptions, and other replication origins, continue on the other version.
//!
//! A publisher never repeats what a subscription has confirmed. So a subscription runs only on the
//! version that serves: it pauses before clients are held, and the next writer enables it. The record
//! names the paused ones first, so that no crash leaves one disabled.

use std::collections::BTreeSet;
use std::sync::Arc;

use postgres_protocol::escape::escape_identifier;
use quorate_agent::database::Database;
use quorate_agent::node::Node;
use quorate_core::state::State;
use quorate_core::upgrade::{PREFIX, Upgrade};
use quorate_link::clock;
use quorate_sql::{Error, Server, Session};
use tokio::time::sleep;

use crate::context::{Context, UpgradeProgress, put};
use crate::limits::{CONSUMERS_POLL, HOLD_WAIT, UPGRADE_LOOK};

const OF_USERS: &str = "FROM pg_subscription s JOIN pg_database d ON d.oid = subdbid WHERE NOT starts_with(subname, $1)";

const HERE: &str = "
    SELECT s.oid FROM pg_subscription s JOIN pg_database d ON d.oid = subdbid
    WHERE datname = current_database() AND subname = $1";

/// `pg_upgrade` keeps the OIDs of tables. It keeps these rows only if the old version is 17 or later.
const SET_TABLES: &str = "
    INSERT INTO pg_subscription_rel (srsubid, srrelid, srsubstate, srsublsn)
    SELECT $1::oid, id::oid, 'r', NULL FROM json_array_elements_text($2::json) id";

/// The origins that are not those of subscriptions, such as those of regions.
const OTHER_ORIGINS: &str = "
    SELECT json_build_array(roident::bigint, roname, pg_replication_origin_progress(roname, true))
    FROM pg_replication_origin WHERE roname !~ '^pg_[0-9]+$' ORDER BY roident";

/// PostgreSQL's function for this would choose the number itself, and rejects a subscription's name.
const CREATE_ORIGIN: &str = "
    INSERT INTO pg_replication_origin (roident, roname)
    SELECT coalesce(nullif($2, '')::oid, (SELECT min(id) FROM generate_series(1, 65534) id
        WHERE id::oid NOT IN (SELECT roident FROM pg_replication_origin))::oid), $1
    WHERE pg_replication_origin_oid($1) IS NULL";

/// A subscription's database and name.
type Name = (String, String);

async fn names(server: &Session, condition: &str) -> Result<BTreeSet<Name>, Error> {
    let query = format!("SELECT json_build_array(datname, subname) {OF_USERS} AND {condition}");
    Ok(server.list(&query, &[PREFIX]).await?.into_iter().collect())
}

async fn alter(server: &Server, (database, name): &Name, action: &str) -> Result<(), Error> {
    let db = server.database(database).open().await?;
    if db.value::<Option<String>>(HERE, &[name]).await?.is_none() {
        return Ok(());
    }
    // `quorate.local` keeps the statement from being sent to other regions.
    let name = escape_identifier(name);
    db.batch(&format!("SET quorate.local = on; ALTER SUBSCRIPTION {name} {action}")).await
}

/// The subscriptions of a database that could not continue.
pub(crate) async fn obstacles(db: &Session) -> Result<Vec<String>, Error> {
    let query = format!(
        "SELECT format('subscription %I is still copying tables: wait until it has them all', subname)
         {OF_USERS} AND s.oid IN (SELECT srsubid FROM pg_subscription_rel WHERE srsubstate <> 'r')"
    );
    db.list(&query, &[PREFIX]).await
}

/// Disables the subscriptions of a copy, so that the new version does not begin with them enabled.
pub(crate) async fn disable_in_copy(copy: &Server) -> Result<(), Error> {
    for name in names(&copy.open().await?, "subenabled").await? {
        alter(copy, &name, "DISABLE").await?;
    }
    Ok(())
}

/// Stops the writer's subscriptions, and waits for their workers.
pub(crate) async fn pause(context: &Context<'_>, writer: &Session) -> Result<(), Error> {
    let _turn = context.upgrade_progress.subscriptions.lock().await;
    let enabled = names(writer, "subenabled").await?;
    if !enabled.is_empty() {
        context.progress.step("pausing subscriptions");
        let text = "subscriptions pause for the switch of versions".to_owned();
        context.change(text, |record| record.paused.extend(enabled.clone())).await?;
    }
    for name in &enabled {
        alter(&context.own, name, "DISABLE").await?;
    }
    let runs = "s.oid IN (SELECT subid FROM pg_stat_subscription WHERE pid IS NOT NULL)";
    let begun = clock::now();
    while let Some((_, name)) = names(writer, runs).await?.pop_first() {
        if clock::now().since(begun) > HOLD_WAIT {
            return Err(Error::Refused(format!("subscription {name} does not stop: try again")));
        }
        sleep(CONSUMERS_POLL).await;
    }
    Ok(())
}

/// Gives the spare each origin's position, and each subscription's tables.
pub(crate) async fn carry_over(
    context: &Context<'_>,
    writer: &Session,
    spare: &Session,
) -> Result<(), Error> {
    if let Some((_, name)) = names(writer, "subenabled").await?.pop_first() {
        return Err(Error::Refused(format!(
            "somebody has just enabled subscription {name}: try again"
        )));
    }
    let origins: Vec<(u32, String, Option<String>)> = writer.list(OTHER_ORIGINS, &[]).await?;
    // Only the simple way keeps the rows' transactions, whose commit times have these numbers.
    let keeps_numbers = context.upgrade.is_simple && !origins.is_empty();
    if keeps_numbers {
        spare
            .run("SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin", &[])
            .await?;
    }
    for (number, name, position) in origins {
        let number = if keeps_numbers { number.to_string() } else { String::new() };
        set_origin(spare, &name, &number, position).await?;
    }
    for (database, name) in names(writer, "true").await? {
        let source = context.own.database(&database).open().await?;
        let target = context.spare.server.database(&database).open().await?;
        if let Some(why) = obstacles(&source).await?.pop() {
            return Err(Error::Refused(why));
        }
        let from: String = source.value(HERE, &[&name]).await?;
        let to = target.value::<Option<String>>(HERE, &[&name]).await?.ok_or_else(|| {
            Error::Refused(format!("{} lacks subscription {name}: drop it", target.server.name))
        })?;
        let tables = "SELECT coalesce(json_agg(srrelid), '[]')::text FROM pg_subscription_rel WHERE srsubid = $1::oid";
        let tables: String = source.value(tables, &[&from]).await?;
        target.run("DELETE FROM pg_subscription_rel WHERE srsubid = $1::oid", &[&to]).await?;
        target.run(SET_TABLES, &[&to, &tables]).await?;
        let position =
            source.value("pg_replication_origin_progress('pg_' || $1, true)", &[&from]).await?;
        set_origin(&target, &format!("pg_{to}"), "", position).await?;
    }
    Ok(())
}

async fn set_origin(
    server: &Session,
    name: &str,
    number: &str,
    position: Option<String>,
) -> Result<(), Error> {
    server.run(CREATE_ORIGIN, &[name, number]).await?;
    let Some(position) = position else { return Ok(()) };
    server
        .run("SELECT pg_replication_origin_advance($1, $2::pg_lsn)", &[name, &position])
        .await
        .map(drop)
}

/// Enables the paused subscriptions whenever this node serves. Runs until the process ends.
pub(crate) async fn resume(
    node: Arc<Node>,
    database: Arc<Database>,
    progress: Arc<UpgradeProgress>,
) {
    let is_due = |state: &State| {
        state.upgrade.as_ref().is_some_and(|it| !it.paused.is_empty()) && !state.holds_for_upgrade()
    };
    loop {
        node.state_is(is_due).await;
        let turn = progress.subscriptions.lock().await;
        let state = node.parts.consensus.state();
        if let Some(upgrade) = state.upgrade.as_ref().filter(|_| is_due(&state))
            && node.serves(&state).is_some()
            && let Err(error) = Box::pin(enable(&node, &database, upgrade)).await
        {
            progress.steps.problem(Some(format!("cannot enable a subscription: {error}")));
        }
        drop(turn);
        sleep(UPGRADE_LOOK / 5).await;
    }
}

async fn enable(node: &Node, database: &Database, upgrade: &Upgrade) -> Result<(), Error> {
    let server = Server::local("PostgreSQL", database.admin.superuser_login("postgres"));
    for name in &upgrade.paused {
        alter(&server, name, "ENABLE").await?;
    }
    let next = Upgrade { paused: BTreeSet::new(), ..upgrade.clone() };
    put(node, Some(upgrade.revision), Some(next), "subscriptions continue".to_owned()).await
}
