//! Closes all gateways' idle connections to a database that a client drops, renames, moves or
//! copies.
//!
//! PostgreSQL rejects such a statement if other sessions still use the database after five seconds.
//! The connections close during that wait. Clients of the database stay connected. For a `DROP`
//! they keep their pools too, because that refusal is what saves a database in use.

use std::rc::Rc;

use quorate_core::NodeId;
use quorate_wire::sql::{Name, Piece, Script, statements};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::limits;
use crate::pool::eviction::Eviction;
use crate::worker::evict::make_room;
use crate::worker::thread::Worker;

/// Begins to close the connections that would block a statement on `node`. Returns at once.
pub(crate) fn before(worker: &Rc<Worker>, node: NodeId, script: &Script, sql: &[u8]) {
    if script.statements != 1 || !script.changes || script.first.is_plain() {
        return;
    }
    let Some(database) = needed_alone(sql) else { return };
    let eviction =
        Eviction { spares_clients: is_drop(sql), ..Eviction::of_database(node, database) };
    let worker = Rc::clone(worker);
    tokio::task::spawn_local(async move {
        let Ok(_turn) = worker.vacating.try_acquire() else { return };
        let rounds = async {
            // Further rounds find connections that were busy, or that `min_idle` has opened again.
            // They overlap, because one may wait for a far or dead node.
            let mut rounds = JoinSet::new();
            for pause in limits::VACATE_PAUSES {
                sleep(pause).await;
                let (worker, eviction) = (Rc::clone(&worker), eviction.clone());
                rounds.spawn_local(
                    async move { while make_room(&worker, eviction.clone()).await {} },
                );
            }
            rounds.join_all().await;
        };
        let _ = timeout(limits::VACATE_WAIT, rounds).await;
    });
}

fn is_drop(sql: &[u8]) -> bool {
    let pieces = statements(sql).and_then(|mut all| all.pop()).map(|it| it.pieces);
    pieces
        .iter()
        .flatten()
        .next()
        .is_some_and(|(_, span)| span.of(sql).eq_ignore_ascii_case(b"drop"))
}

/// The database that no other session may use while the statement runs.
fn needed_alone(sql: &[u8]) -> Option<Box<str>> {
    sql.windows(8).find(|word| word.eq_ignore_ascii_case(b"database"))?;
    let pieces = statements(sql)?.pop()?.pieces;
    let is = |at: usize, word: &str| {
        pieces.get(at).is_some_and(|(_, span)| span.of(sql).eq_ignore_ascii_case(word.as_bytes()))
    };
    let at = if !is(1, "database") {
        return None;
    } else if is(0, "drop") {
        if is(2, "if") && is(3, "exists") { 4 } else { 2 }
    } else if is(0, "alter") && (is(3, "rename") || (3..6).any(|at| is(at, "tablespace"))) {
        2
    } else if is(0, "create") {
        match (3..pieces.len()).find(|at| is(*at, "template")) {
            Some(at) => at + 1 + usize::from(is(at + 1, "=")),
            None => return Some("template1".into()),
        }
    } else {
        return None;
    };
    let name = match pieces.get(at)? {
        _ if is(at, "default") => "template1".into(),
        (Piece::Literal, span) => {
            let text = str::from_utf8(span.of(sql)).ok()?;
            text.strip_prefix('\'')?.strip_suffix('\'')?.replace("''", "'")
        }
        (_, span) => String::from_utf8(Name::Written(*span).text(sql).into_owned()).ok()?,
    };
    Some(name.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_name_the_database_that_they_need_alone() {
        for (sql, database) in [
            ("DROP DATABASE Shop", Some("shop")),
            ("/* a */ drop database if exists \"A \"\"b\" WITH (FORCE);", Some("A \"b")),
            ("ALTER DATABASE shop RENAME TO old", Some("shop")),
            ("ALTER DATABASE shop SET TABLESPACE fast", Some("shop")),
            ("CREATE DATABASE template", Some("template1")),
            ("CREATE DATABASE a TEMPLATE DEFAULT", Some("template1")),
            ("CREATE DATABASE a WITH OWNER b TEMPLATE = shop", Some("shop")),
            ("CREATE DATABASE a TEMPLATE 'It''s'", Some("It's")),
            ("ALTER DATABASE shop SET work_mem = '8MB'", None),
            ("COMMENT ON DATABASE shop IS 'drop database shop'", None),
            ("DROP DATABASE", None),
        ] {
            assert_eq!(needed_alone(sql.as_bytes()).as_deref(), database, "{sql}");
        }
    }
}
