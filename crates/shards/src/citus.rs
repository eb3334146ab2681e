//! What the local server has of Citus, and the marks that Quorate keeps in its metadata.

use std::collections::BTreeMap;

use quorate_api::shards::Readiness;
use quorate_core::shards::{PRELOAD, names_citus, setting};
use quorate_postgres::group_sockets;
use quorate_sql::{Error, Session};
use serde::{Deserialize, Serialize};

use crate::context::Context;

/// The mark that is the same in all groups of one database, and in their backups.
pub(crate) const DATABASE_ID: &str = "quorate_database";
/// The mark that a group has only at a restore point of all groups.
pub(crate) const POINT: &str = "quorate_point";

/// Newer minor versions of PostgreSQL decode only with the plugins that this setting lists.
const PLUGINS: &str = "output_plugin_libraries";

/// What must be equal in all groups.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Versions {
    pub(crate) postgres: u32,
    /// `None`: it is not installed.
    pub(crate) citus: Option<String>,
}

pub(crate) async fn versions(db: &Session) -> Result<Versions, Error> {
    let sql = "SELECT coalesce(installed_version, default_version) FROM pg_available_extensions WHERE name = 'citus'";
    Ok(Versions { postgres: db.major, citus: db.value(sql, &[]).await? })
}

/// What any group needs.
pub(crate) async fn readiness(context: &Context, server: &Session) -> Result<Readiness, Error> {
    let state = context.state();
    let mut lacks = Readiness::default();
    if versions(server).await?.citus.is_none() {
        lacks.obstacles.push(format!(
            "PostgreSQL {} lacks Citus: install its package on every data node",
            server.major
        ));
    }
    let chosen = state.document().postgresql.clone();
    for name in [PRELOAD, PLUGINS] {
        let Some(running) =
            server.value::<Option<String>>("current_setting($1, true)", &[name]).await?
        else {
            continue;
        };
        lacks.restart |= name == PRELOAD && !names_citus(&running);
        if !setting(&chosen, name).is_some_and(names_citus) {
            // Citus must be the first library.
            let others = setting(&chosen, name).unwrap_or(&running).split(',').map(str::trim);
            let all: Vec<_> = ["citus"]
                .into_iter()
                .chain(others.filter(|it| !it.is_empty() && !names_citus(it)))
                .collect();
            lacks.settings.insert(name.to_owned(), all.join(", "));
        }
    }
    Ok(lacks)
}

/// Whether a cluster lacks nothing.
pub(crate) fn is_ready(lacks: &Readiness) -> bool {
    lacks.obstacles.is_empty() && lacks.settings.is_empty() && !lacks.restart
}

pub(crate) async fn is_created(db: &Session) -> Result<bool, Error> {
    db.value("EXISTS (SELECT FROM pg_extension WHERE extname = 'citus')", &[]).await
}

/// Citus's nodes with their group IDs. Those that Quorate has added have their groups' names.
pub(crate) async fn nodes(db: &Session) -> Result<BTreeMap<String, i64>, Error> {
    let all = "SELECT coalesce(json_object_agg(replace(nodename, $1, ''), groupid), '{}') FROM pg_dist_node";
    if is_created(db).await? {
        db.value(all, &[&group_sockets::host("")]).await
    } else {
        Ok(BTreeMap::new())
    }
}

pub(crate) async fn mark(db: &Session, key: &str) -> Result<Option<String>, Error> {
    if is_created(db).await? {
        db.value("SELECT metadata ->> $1 FROM pg_dist_node_metadata", &[key]).await
    } else {
        Ok(None)
    }
}

/// An empty value removes the mark.
pub(crate) async fn set_mark(db: &Session, key: &str, value: &str) -> Result<(), Error> {
    let sql = "UPDATE pg_dist_node_metadata SET metadata = metadata || jsonb_build_object($1, nullif($2, ''))";
    db.run(sql, &[key, value]).await.map(drop)
}

/// Connects for Citus's own functions, which rely on the triggers of its catalogs and on waiting for locks.
pub(crate) async fn open(context: &Context, database: &str) -> Result<Session, Error> {
    let db = context.open(database).await?;
    db.batch("RESET session_replication_role; SET lock_timeout = 0; SET client_connection_check_interval = '1s'").await?;
    Ok(db)
}
