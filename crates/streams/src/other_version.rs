//! Prepares a stream's publication on another major version, which has the same tables and rows.

use postgres_protocol::escape::{escape_identifier, escape_literal};
use quorate_core::streams::Stream;
use quorate_sql::{Error, Session};
use serde_json::json;

use crate::catalog;
use crate::layout::{self, Layout};

const COMMENT: &str = "
    SELECT coalesce(obj_description(oid, 'pg_publication'), '') FROM pg_publication WHERE pubname = $1";

/// Publishes the tables on the target, and records its layouts as the known ones. They have other OIDs and transaction IDs, which
/// would cost a new snapshot of each table.
///
/// A table keeps the source's record, and so gets that snapshot, if a change of it is still to be
/// announced, or if the target publishes other columns, as version 18 does with generated ones.
///
/// # Errors
/// Any [`Error`].
pub async fn carry_over(stream: &Stream, source: &Session, target: &Session) -> Result<(), Error> {
    let publication = stream.publication();
    let name = escape_identifier(&publication);
    let recorded: Option<String> = source.value(COMMENT, &[&publication]).await?;
    let query = layout::query(&publication, &stream.tables);
    let present: Vec<Layout> = source.value(&query, &[]).await?;
    // The stream may be younger than the target, and version 18 needs another option.
    target.batch(&catalog::create(target, &publication)).await?;
    for (table, _) in stream.tables.iter().zip(&present).filter(|(_, it)| it.member.is_some()) {
        catalog::add(target, &publication, table).await?;
    }
    let next: Vec<Layout> = target.value(&query, &[]).await?;
    let mut known: Vec<Layout> =
        serde_json::from_str(&recorded.unwrap_or_default()).unwrap_or_default();
    for (((known, mut present), next), table) in
        known.iter_mut().zip(present).zip(next).zip(&stream.tables)
    {
        let is_announced =
            present.succeed(known, table).is_none() && present.new_partitions(known).is_empty();
        if is_announced && next.unsent == present.unsent {
            let mut next = next;
            next.former = present.former;
            *known = next;
        }
    }
    let comment = escape_literal(&json!(known).to_string());
    target.batch(&format!("COMMENT ON PUBLICATION {name} IS {comment}")).await
}
