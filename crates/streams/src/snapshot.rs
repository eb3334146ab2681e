//! The rows of tables at an exact position in the WAL.
//!
//! A temporary slot gives the position and its snapshot. The stream's own slot is older, so it has
//! every later change.

use std::collections::BTreeMap;

use postgres_protocol::escape::escape_identifier;
use quorate_core::Lsn;
use quorate_logical::{Connection, pgoutput};
use quorate_sql::Owner;
use serde_json::json;

use crate::events::{Events, Images, Op};
use crate::layout::{self, Layout, quoted};
use crate::limits::{CHUNK_BYTES, SNAPSHOT_ATTEMPTS};
use crate::outlet::Outlet;
use crate::rows::Shape;
use crate::token::Tables;
use crate::{Error, Feed};

/// The SQLSTATEs of a table that is gone or no table any more, and of a schema that is gone.
const GONE: [&str; 3] = ["42P01", "42809", "3F000"];

pub(crate) struct Snapshot {
    /// It shows exactly the transactions whose commit records begin before this position.
    pub(crate) at: Lsn,
    pub(crate) tables: Tables,
    layouts: Vec<(usize, Layout)>,
    /// By the tables' OIDs.
    owners: BTreeMap<u32, Owner>,
    db: Connection,
}

impl Snapshot {
    pub(crate) async fn take(feed: &Feed, tables: Tables) -> Result<Self, Error> {
        feed.board().has_snapshot = true;
        for _ in 0..SNAPSHOT_ATTEMPTS {
            if let Some(snapshot) = Box::pin(Self::attempt(feed, tables)).await? {
                return Ok(snapshot);
            }
        }
        Err(Error::failed("the tables were altered during each attempt at a snapshot: try again"))
    }

    /// `None` if a table was altered before it was locked. A rewritten table looks empty to an older
    /// snapshot.
    async fn attempt(feed: &Feed, tables: Tables) -> Result<Option<Self>, Error> {
        // Notices from before the snapshot cause no second one.
        let known = feed.catalog.refresh().await?;
        feed.set_step("waits for open transactions");
        let mut db = feed.connect().await?;
        let pid = field(&mut db, "SELECT pg_backend_pid()", 0).await?;
        let published = |at: &usize| tables.has(*at) && known[*at].member.is_some();
        let names = (0..known.len()).filter(published).map(|at| quoted(&feed.stream.tables[at]));
        let names: Vec<_> = names.collect();
        let owners = prepare_owners(&mut db, &names).await?;
        db.batch("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY").await?;
        let create = format!(
            "CREATE_REPLICATION_SLOT quorate_snapshot_{pid} TEMPORARY LOGICAL pgoutput (SNAPSHOT 'use')"
        );
        let at = field(&mut db, &create, 1).await?.parse().map_err(Error::failed)?;
        let query = layout::query(&feed.stream.publication(), &feed.stream.tables);
        let all: Vec<Layout> =
            serde_json::from_str(&field(&mut db, &query, 0).await?).map_err(Error::failed)?;
        let layouts: Vec<_> =
            all.into_iter().enumerate().filter(|(at, _)| tables.has(*at)).collect();
        for (index, layout) in layouts.iter().filter(|(_, it)| it.member.is_some()) {
            if !layout.id.is_some_and(|id| owners.contains_key(&id)) {
                return Ok(None);
            }
            let table = source(&quoted(&feed.stream.tables[*index]), layout);
            match db.batch(&format!("LOCK {table} IN ACCESS SHARE MODE")).await {
                Err(quorate_logical::Error::Server { code, .. })
                    if GONE.contains(&code.as_str()) =>
                {
                    return Ok(None);
                }
                locked => locked?,
            }
        }
        let now = feed.catalog.refresh().await?;
        let is_current = layouts.iter().all(|(index, it)| it.reads_like(&now[*index]));
        Ok(is_current.then_some(Self { at, tables, layouts, owners, db }))
    }

    /// Sends the rows, except the last chunk. Returns the tables' shapes by their OIDs.
    pub(crate) async fn send(
        mut self,
        events: &mut Events,
        outlet: &Outlet,
    ) -> Result<Vec<(u32, Shape)>, Error> {
        let (feed, mut shapes) = (&outlet.feed, Vec::new());
        let published = self.layouts.iter().filter(|(_, it)| it.member.is_some());
        let labels: Vec<_> =
            published.map(|(at, _)| (*at, feed.stream.tables[*at].label())).collect();
        events.begin_snapshot(&labels, self.at);
        for (index, layout) in &self.layouts {
            let table = &feed.stream.tables[*index];
            let (Some(id), Some(member)) = (layout.id, layout.member) else {
                events.note(
                    "missing",
                    &json!({ "table": table.label(), "reason": layout.missing() }),
                );
                continue;
            };
            let names: Vec<_> = layout.columns.iter().map(|it| it.name.as_str()).collect();
            let types: Vec<_> = layout.columns.iter().map(|it| (it.type_id, it.modifier)).collect();
            let types = feed.catalog.types(&types).await?;
            let type_names: Vec<_> = types.iter().map(|(name, _)| name.clone()).collect();
            let shape = Shape::new((*index, table), &names, types, &layout.key);
            events.schema(&shape);
            // PostgreSQL prints the condition, so the user's own text never runs here.
            let filter = format!(
                "SELECT coalesce(pg_get_expr(prqual, prrelid), 'true') FROM pg_publication_rel WHERE oid = {member}"
            );
            let filter = field(&mut self.db, &filter, 0).await?;
            let mut values = Vec::new();
            let mut types = Vec::new();
            for (name, type_name) in names.iter().zip(type_names) {
                let is_shown = table.shows(name);
                values.push(if is_shown { escape_identifier(name) } else { "NULL".to_owned() });
                types.push(if is_shown { type_name } else { "text".to_owned() });
            }
            // A table may have no columns, but a scan needs one.
            if values.is_empty() {
                values.push("NULL".to_owned());
                types.push("text".to_owned());
            }
            let owner = self.owners.get(&id).ok_or(Error::Unreadable)?;
            let from = source(&owner.table(), layout);
            let query = format!("SELECT {} FROM {from} WHERE {filter}", values.join(", "));
            let scan = owner.scan(&query, &types);
            feed.set_step(table.label());
            let mut rows = 0u64;
            let mut step = Some(&scan.first);
            while let Some(sql) = step.take() {
                self.db.scan(sql).await?;
                while let Some(data) = self.db.next_row().await? {
                    let row = pgoutput::query_row(&data).map_err(|_| Error::Unreadable)?;
                    events.row(Op::Read, &shape, Images { after: Some(&row), ..Images::default() });
                    rows += 1;
                    step = scan.next.as_ref();
                    if events.out.len() >= CHUNK_BYTES {
                        feed.set_step(format!("{}: {rows} rows", table.label()));
                        outlet.send(std::mem::take(&mut events.out), self.at).await?;
                    }
                }
            }
            self.db.batch(scan.end).await?;
            shapes.push((id, shape));
        }
        self.db.batch("COMMIT").await?;
        let mut board = feed.board();
        (board.has_snapshot, board.is_unreadable, board.step) = (false, false, None);
        Ok(shapes)
    }
}

/// Lets a connection read these tables as their owners. The snapshot's transaction could not do that,
/// because it is read-only.
async fn prepare_owners(
    db: &mut Connection,
    tables: &[String],
) -> Result<BTreeMap<u32, Owner>, Error> {
    let mut owners = BTreeMap::new();
    // Users' event triggers leave the temporary objects alone.
    db.batch("SET search_path = pg_catalog, pg_temp; SET session_replication_role = replica")
        .await?;
    for table in tables {
        for json in db.simple(&Owner::query(table)).await?.into_iter().flatten().flatten() {
            let owner: Owner = serde_json::from_str(&json).map_err(Error::failed)?;
            db.batch(&owner.preparation()).await?;
            owners.insert(owner.id, owner);
        }
    }
    Ok(owners)
}

/// A table with its partitions, but without tables that inherit from it.
pub(crate) fn source(table: &str, layout: &Layout) -> String {
    format!("{}{table}", if layout.is_partitioned { "" } else { "ONLY " })
}

/// One value of a query's first row.
async fn field(db: &mut Connection, sql: &str, column: usize) -> Result<String, Error> {
    let rows = db.simple(sql).await?;
    let value = rows.into_iter().next().and_then(|row| row.into_iter().nth(column)?);
    value.ok_or_else(|| Error::failed("PostgreSQL gave an unexpected answer during a snapshot"))
}
