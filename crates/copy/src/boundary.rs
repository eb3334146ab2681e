//! Keeps a copy with a row filter from touching the rows outside that filter.
//!
//! A subscription filters no `TRUNCATE`, so that would also empty the other side's own rows. And a row
//! outside the filter never travels, so it would stay on the other server after `quorate copy back`.

use std::collections::BTreeSet;

use postgres_protocol::escape::escape_literal;
use quorate_sql::{Error, Session};
use quorate_subscription::Table;

use crate::fence;

/// The trigger's arguments are the filter, and whether the table has this server's own rows too.
const GUARD: &str = "
    DECLARE
        is_inside text := format('SELECT (%s) IS TRUE FROM (SELECT ($1::%s).*) %I', TG_ARGV[0], TG_RELID::regclass, TG_TABLE_NAME);
        is_copied boolean;
        was_copied boolean := false;
    BEGIN
        IF TG_OP = 'TRUNCATE' THEN
            RAISE object_not_in_prerequisite_state USING HINT = 'Use DELETE until `quorate copy finish`.',
                MESSAGE = format('TRUNCATE would also delete the rows of %s that only the other side of a copy has', TG_RELID::regclass);
        END IF;
        EXECUTE is_inside INTO is_copied USING NEW;
        IF NOT is_copied AND TG_OP = 'UPDATE' THEN
            EXECUTE is_inside INTO was_copied USING OLD;
        END IF;
        IF NOT is_copied AND (was_copied OR NOT TG_ARGV[1]::boolean) THEN
            RAISE check_violation USING HINT = 'Write other rows in the Quorate cluster, or run `quorate copy finish`.',
                MESSAGE = format('table %s is a copy of only the rows with %s', TG_RELID::regclass, TG_ARGV[0]);
        END IF;
        RETURN NULL;
    END";

/// Guards the tables that have a filter. `prefix` is the copy's, and needs no quotes.
pub(crate) async fn guard(db: &Session, prefix: &str, tables: &[Table]) -> Result<(), Error> {
    let name = format!("{prefix}_rows");
    let guarded = BTreeSet::from_iter(fence::tables(db, &name).await?);
    for table in tables.iter().filter(|table| !guarded.contains(&table.name)) {
        let Some(filter) = table.filter.as_deref().map(escape_literal) else { continue };
        let on = &table.name;
        let function = fence::function(&name, GUARD);
        let mut sql = format!(
            "CREATE SCHEMA IF NOT EXISTS {name}; {function};
             CREATE TRIGGER {name}_truncate BEFORE TRUNCATE ON {on} EXECUTE FUNCTION {name}.fence();"
        );
        if !db.server.is_local() {
            let is_shared = has_other_rows(db, table).await?;
            sql += &format!(
                "CREATE TRIGGER {name} AFTER INSERT OR UPDATE ON {on} FOR EACH ROW EXECUTE FUNCTION {name}.fence({filter}, {is_shared})"
            );
        }
        db.lock_briefly(on, &sql).await?;
    }
    Ok(())
}

/// Removes the guards.
pub(crate) async fn remove(db: &Session, prefix: &str) -> Result<(), Error> {
    fence::remove(db, &format!("{prefix}_rows")).await
}

/// Whether a table has rows outside its filter.
pub(crate) async fn has_other_rows(db: &Session, table: &Table) -> Result<bool, Error> {
    let Some(filter) = &table.filter else { return Ok(false) };
    table.has_row(db, &format!("({filter}) IS NOT TRUE")).await
}
