//! Each database on the writer and on the head's spare, with the stream between them.

use quorate_core::copies::Fingerprints;
use quorate_core::upgrade::PREFIX;
use quorate_sql::{Conninfo, Error, Session};
use quorate_subscription::subscription::{Has, Subscription, drop_subscriptions};
use quorate_subscription::{Table, catalogs, schemas};

use crate::context::Context;

/// One database on both servers.
pub(crate) struct Pair {
    pub(crate) name: String,
    pub(crate) oid: u32,
    pub(crate) source: Session,
    pub(crate) target: Session,
    pub(crate) tables: Vec<Table>,
    stream: String,
}

impl Pair {
    /// `None` for a database without tables.
    pub(crate) fn subscription(&self) -> Option<Subscription<'_>> {
        (!self.tables.is_empty()).then_some(Subscription {
            source: &self.source,
            target: &self.target,
            name: &self.stream,
        })
    }
}

/// The name of a database's slot and subscription in a round.
pub(crate) fn stream_name(round: u32, oid: u32) -> String {
    format!("{PREFIX}_{round}_{oid}")
}

/// The names and OIDs of the databases that accept connections.
pub(crate) async fn databases(server: &Session) -> Result<Vec<(String, u32)>, Error> {
    server.list("SELECT json_build_array(datname, oid::bigint) FROM pg_database WHERE datallowconn ORDER BY oid", &[]).await
}

/// Whether a database needs no look. A session in the usual template would block `CREATE DATABASE`.
pub(crate) fn is_plain_template(name: &str, tables: &[Table]) -> bool {
    name == "template1" && tables.is_empty()
}

/// Connects to the spare's databases on both servers. A database that the spare lacks shows in the
/// catalogs' hashes.
pub(crate) async fn open(context: &Context<'_>) -> Result<Vec<Pair>, Error> {
    let spare = context.spare.server.open().await?;
    let mut pairs = Vec::new();
    for (name, oid) in databases(&spare).await? {
        let source = context.own.database(&name).open().await?;
        let target = spare.server.database(&name).open().await?;
        let tables = Table::list(&target, &[]).await?;
        let stream = stream_name(context.upgrade.round, oid);
        if !is_plain_template(&name, &tables) {
            pairs.push(Pair { name, oid, source, target, tables, stream });
        }
    }
    Ok(pairs)
}

/// The same, and gives each its subscription of this round. Removes the streams of other rounds.
pub(crate) async fn connect(context: &Context<'_>, has: Has) -> Result<Vec<Pair>, Error> {
    let spare = context.spare.server.open().await?;
    crate::consumers::drop_leftovers(&spare).await?;
    let login = Conninfo::default()
        .with("host", &context.database.options.run_dir.to_string_lossy())
        .with("port", &quorate_postgres::PORT.to_string())
        .with("user", &spare.value::<String>("current_user", &[]).await?)
        // A busy spare must not lose its connection.
        .with("options", "-c wal_sender_timeout=0");
    let pairs = open(context).await?;
    for pair in &pairs {
        drop_subscriptions(&pair.source, PREFIX, &[]).await?;
        drop_subscriptions(&pair.target, PREFIX, &[&pair.stream]).await?;
        if let Some(stream) = pair.subscription() {
            stream.subscribe(PREFIX, &login.clone().with("dbname", &pair.name), has).await?;
            stream.enable().await?;
        }
    }
    Ok(pairs)
}

/// A text that names each object whose definitions differ between the two servers.
pub(crate) async fn differences(pairs: &[Pair]) -> Result<Option<String>, Error> {
    let mut found = Vec::new();
    for Pair { name, source, target, .. } in pairs {
        let differences = schemas::of_upgrade(source, target).await?.join("; ");
        found.extend(
            (!differences.is_empty()).then(|| format!("in database {name}, {differences}")),
        );
    }
    Ok((!found.is_empty()).then(|| found.join("; ")))
}

/// The hashes of one server's catalogs, from a session in each database.
pub(crate) async fn fingerprints(sessions: Vec<&Session>) -> Result<Fingerprints, Error> {
    let mut all = Fingerprints::new();
    for session in sessions {
        if all.is_empty() {
            all = catalogs::of_server(session).await?;
        }
        all.extend(catalogs::of_database(session).await?);
    }
    Ok(all)
}
