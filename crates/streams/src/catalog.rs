//! Keeps a stream's publication in step with its tables, and announces changed definitions.
//!
//! The publication's comment has the last layouts. One transaction replaces them and writes the
//! notices to the WAL, so that no failover loses a notice. A table that loses its key leaves the
//! publication, because PostgreSQL would reject its updates.

use std::sync::Arc;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use quorate_core::streams::{Stream, Table};
use quorate_logical::json::Kind;
use quorate_sql::{Server, Session};
use serde_json::json;
use tokio::sync::{Mutex, watch};

use crate::Error;
use crate::layout::{self, Layout, Notice, quoted};
use crate::limits::{EXCLUSIVE_WAIT_MS, LOCK_WAIT_MS};

const RECORDED: &str = "
    SELECT coalesce(obj_description(oid, 'pg_publication'), '') FROM pg_publication p
    WHERE pubname = $1 AND pubinsert AND pubupdate AND pubdelete AND pubtruncate AND pubviaroot
        AND NOT puballtables AND to_jsonb(p) ->> 'pubgencols' IS DISTINCT FROM 'n'
        AND NOT EXISTS (SELECT FROM pg_publication_namespace WHERE pnpubid = p.oid)";

/// The members of a publication that are not among the OIDs.
pub(crate) const STRAYS: &str = "
    SELECT prrelid::regclass::text FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid
    WHERE pubname = $1 AND NOT $2::jsonb @> to_jsonb(prrelid::bigint)";

const MAY_HAVE_HAD_ROWS: &str = "
    EXISTS (SELECT FROM json_array_elements_text($1::json) id
        WHERE pg_relation_filenode(id::oid) <> id::oid OR pg_relation_size(id::oid) > 0)";

/// The partitions that lack the `REPLICA IDENTITY FULL` of their table. They do not inherit it. The
/// query follows [`layout::PARTIAL`].
const NOT_YET_FULL: &str = "
    SELECT oid::regclass::text FROM pg_class
    WHERE oid IN (SELECT json_array_elements_text($1::json)::oid) AND relreplident = 'd'
        AND oid NOT IN (SELECT id FROM partial)";

/// For each type: its name, the base type below all domains and arrays, and the arrays' delimiters.
const TYPES: &str = "
    SELECT (WITH RECURSIVE below (id, delimiters, depth) AS (
            SELECT (it ->> 0)::oid, '', 0
            UNION ALL SELECT e.oid, CASE t.typtype WHEN 'd' THEN '' ELSE e.typdelim::text END || delimiters, depth + 1
            FROM below JOIN pg_type t ON t.oid = id JOIN pg_type e ON e.oid = CASE
                WHEN t.typtype = 'd' THEN t.typbasetype WHEN t.typoutput = 'array_out'::regproc THEN t.typelem END)
        SELECT json_build_array(format_type((it ->> 0)::oid, (it ->> 1)::int), id::bigint, delimiters)
        FROM below ORDER BY depth DESC LIMIT 1)
    FROM json_array_elements($1::json) WITH ORDINALITY AS types (it, place) ORDER BY place";

/// The name that PostgreSQL gives a type that it does not find.
pub(crate) const UNKNOWN_TYPE: &str = "???";

/// The catalogs of a stream's database.
pub(crate) struct Catalog {
    server: Server,
    stream: Stream,
    /// A user takes the session out, so that a failed or cancelled statement closes it.
    session: Mutex<Option<Session>>,
    latest: watch::Sender<Arc<[Layout]>>,
}

/// Connects for statements that give way to applications.
pub(crate) async fn open(server: &Server) -> Result<Session, quorate_sql::Error> {
    let db = server.open().await?;
    let settings = "SET idle_session_timeout = 0; SET client_connection_check_interval = '1s'";
    db.batch(&format!("{settings}; SET lock_timeout = {LOCK_WAIT_MS}")).await?;
    Ok(db)
}

/// The statements that replace a publication with an empty one.
pub(crate) fn create(db: &Session, publication: &str) -> String {
    let name = escape_identifier(publication);
    let generated = if db.major >= 18 { ", publish_generated_columns = stored" } else { "" };
    format!(
        "DROP PUBLICATION IF EXISTS {name};
         CREATE PUBLICATION {name} WITH (publish_via_partition_root = true{generated})"
    )
}

/// Publishes all columns of a table. With a column list, PostgreSQL would reject the updates of a
/// table with `REPLICA IDENTITY FULL`.
pub(crate) async fn add(
    db: &Session,
    publication: &str,
    table: &Table,
) -> Result<(), quorate_sql::Error> {
    let filter = table.filter.as_ref().map(|it| format!(" WHERE ({it}\n)")).unwrap_or_default();
    let (publication, table) = (escape_identifier(publication), quoted(table));
    db.run(&format!("ALTER PUBLICATION {publication} ADD TABLE ONLY {table}{filter}"), &[])
        .await
        .map(drop)
}

impl Catalog {
    pub(crate) fn new(server: Server, stream: Stream) -> Self {
        Self { server, stream, session: Mutex::default(), latest: watch::Sender::default() }
    }

    /// The prefix of the logical messages that carry notices.
    pub(crate) fn prefix(&self) -> String {
        format!("quorate stream {:08x}", self.stream.id)
    }

    /// The layouts of the last refresh. None before the first.
    pub(crate) fn latest(&self) -> Arc<[Layout]> {
        Arc::clone(&self.latest.borrow())
    }

    /// Each table that is not published, with the reason.
    pub(crate) fn missing(&self) -> Vec<String> {
        let layouts = self.latest();
        let tables = self.stream.tables.iter().zip(layouts.iter());
        tables
            .filter_map(|(table, it)| Some(format!("{}: {}", table.label(), it.missing()?)))
            .collect()
    }

    /// Publishes what may be published, and records the present layouts. Returns `None` if somebody
    /// has dropped or altered the publication.
    pub(crate) async fn try_refresh(&self) -> Result<Option<Arc<[Layout]>>, Error> {
        let mut session = self.session.lock().await;
        let db = self.connected(session.take()).await?;
        let recorded: Option<String> = db.value(RECORDED, &[&self.stream.publication()]).await?;
        let Some(recorded) = recorded else { return Ok(None) };
        let mut before: Vec<Layout> = serde_json::from_str(&recorded).unwrap_or_default();
        before.resize_with(self.stream.tables.len(), Layout::default);
        let mut now = Box::pin(self.publish(&db, &recorded, &before)).await?;
        let notices = self.compare(&db, &before, &mut now).await?;
        if now != before {
            db.batch(&format!(
                "COMMENT ON PUBLICATION {} IS {}; SELECT pg_logical_emit_message(true, '{}', {}::text)",
                escape_identifier(&self.stream.publication()),
                escape_literal(&json!(now).to_string()),
                self.prefix(),
                escape_literal(&ascii(&json!(notices).to_string())),
            ))
            .await?;
        }
        self.latest.send_replace(now.into());
        *session = Some(db);
        Ok(Some(self.latest()))
    }

    /// The same for readers, which hear of the gap at their next attempt.
    pub(crate) async fn refresh(&self) -> Result<Arc<[Layout]>, Error> {
        let layouts = Box::pin(self.try_refresh()).await?;
        layouts.ok_or_else(|| {
            Error::failed("somebody has dropped or altered the stream's publication")
        })
    }

    /// The names and kinds of types, by their OIDs and modifiers.
    pub(crate) async fn types(&self, types: &[(u32, i32)]) -> Result<Vec<(String, Kind)>, Error> {
        let mut session = self.session.lock().await;
        let db = self.connected(session.take()).await?;
        let found: Vec<(String, u32, String)> =
            db.list(TYPES, &[&json!(types).to_string()]).await?;
        *session = Some(db);
        let array = |element, delimiter| Kind::Array(Box::new(element), delimiter);
        let kind =
            |base, delimiters: String| delimiters.bytes().fold(Kind::of_base_type(base), array);
        Ok(found
            .into_iter()
            .map(|(name, base, delimiters)| (name, kind(base, delimiters)))
            .collect())
    }

    /// Disconnects, so that the database can be dropped.
    pub(crate) async fn close(&self) {
        *self.session.lock().await = None;
        self.latest.send_replace(Arc::default());
    }

    async fn connected(&self, session: Option<Session>) -> Result<Session, Error> {
        match session {
            Some(db) => Ok(db),
            None => Ok(Box::pin(open(&self.server)).await?),
        }
    }

    async fn publish(
        &self,
        db: &Session,
        recorded: &str,
        before: &[Layout],
    ) -> Result<Vec<Layout>, Error> {
        let (publication, tables) = (self.stream.publication(), &self.stream.tables);
        let query = layout::query(&publication, tables);
        let mut layouts: Vec<Layout> = db.value(&query, &[]).await?;
        if pass_identity_on(db, &layouts).await? {
            layouts = db.value(&query, &[]).await?;
        }
        for ((now, before), table) in layouts.iter_mut().zip(before).zip(tables) {
            // Somebody else's entry may choose other rows or columns, so it is replaced.
            if now.member != before.member && (now.is_narrowed || table.filter.is_some()) {
                now.member = None;
            }
        }
        let fit = || layouts.iter().enumerate().filter(|(_, it)| it.obstacles.is_empty());
        let kept = fit().filter(|(_, it)| it.member.is_some());
        let ids = json!(kept.map(|(_, it)| it.id).collect::<Vec<_>>()).to_string();
        let absent: Vec<_> =
            fit().filter(|(_, it)| it.member.is_none()).map(|(at, _)| at).collect();
        let strays: Vec<String> = db.list(STRAYS, &[&publication, &ids]).await?;
        if !strays.is_empty() {
            let name = escape_identifier(&publication);
            let remove =
                format!("ALTER PUBLICATION {name} DROP TABLE ONLY {}", strays.join(", ONLY "));
            if db.batch(&remove).await.is_err() {
                // An index build can keep the lock for hours, while updates fail. This way needs no
                // lock on the strays, at the price of new snapshots of the other tables.
                let comment =
                    format!("COMMENT ON PUBLICATION {name} IS {}", escape_literal(recorded));
                db.batch(&format!("BEGIN; {}; {comment}", create(db, &publication))).await?;
                for (at, _) in fit().filter(|(_, it)| it.member.is_some()) {
                    db.batch("SAVEPOINT added").await?;
                    if add(db, &publication, &tables[at]).await.is_err() {
                        db.batch("ROLLBACK TO added").await?;
                    }
                }
                db.batch("COMMIT").await?;
            }
        }
        let mut failures = Vec::new();
        for &at in &absent {
            failures
                .extend(add(db, &publication, &tables[at]).await.err().map(|error| (at, error)));
        }
        if !strays.is_empty() || !absent.is_empty() {
            layouts = db.value(&query, &[]).await?;
        }
        for (at, error) in failures {
            layouts[at].obstacles.push(format!("Quorate keeps trying to publish it, but {error}"));
        }
        Ok(layouts)
    }

    async fn compare(
        &self,
        db: &Session,
        before: &[Layout],
        now: &mut [Layout],
    ) -> Result<Vec<Notice>, Error> {
        let mut notices = Vec::new();
        for (table, (before, now)) in before.iter().zip(now).enumerate() {
            let mut reason = now.succeed(before, &self.stream.tables[table]);
            let new = now.new_partitions(before);
            if let Some(why) = now.missing() {
                reason = before.member.map(|_| why.to_owned());
            } else if reason.is_none()
                && !new.is_empty()
                && db.value(MAY_HAVE_HAD_ROWS, &[&json!(new).to_string()]).await?
            {
                reason = Some("a partition with rows was added".to_owned());
            }
            let is_missing = now.member.is_none();
            notices.extend(reason.map(|reason| Notice { table, is_missing, reason }));
        }
        Ok(notices)
    }
}

/// Gives new partitions their table's full identity, and returns whether any has changed.
async fn pass_identity_on(db: &Session, layouts: &[Layout]) -> Result<bool, Error> {
    let mut has_changed = false;
    for layout in layouts.iter().filter(|it| it.is_full && !it.obstacles.is_empty()) {
        let all = json!(layout.new_partitions(&Layout::default())).to_string();
        let query = format!("WITH {}{NOT_YET_FULL}", layout::PARTIAL);
        for partition in db.list::<String>(&query, &[&all]).await? {
            let alter = format!(
                "SET LOCAL lock_timeout = {EXCLUSIVE_WAIT_MS}; ALTER TABLE {partition} REPLICA IDENTITY FULL"
            );
            has_changed |= db.batch(&alter).await.is_ok();
        }
    }
    Ok(has_changed)
}

/// JSON without other characters than ASCII: a message comes back in the database's encoding.
fn ascii(json: &str) -> String {
    let escaped = |unit: u16| match u8::try_from(unit) {
        Ok(byte) if byte.is_ascii() => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    json.encode_utf16().map(escaped).collect()
}
