//! Lists the rows of `quorate.conflict` for operators, and removes old ones.

pub use quorate_api::regions::{Conflict, ConflictFilter};

use crate::Error;
use crate::home::Admin;
use crate::limits::{CONFLICTS_MAX, EXPIRE_CONFLICTS};

/// Rows are cut to keep the answer small. The table has them whole.
const LIST: &str = "
    SELECT coalesce(jsonb_agg(to_jsonb(c) - 'remote_old_row' || (
        SELECT jsonb_object_agg(side, (
            SELECT jsonb_object_agg(key, CASE WHEN length(value) > 200 THEN left(value, 200) || '…' ELSE value END)
            FROM jsonb_each_text(content)))
        FROM (VALUES ('local_row', local_row), ('remote_row', remote_row)) sides (side, content)) ORDER BY id), '[]')
    FROM (SELECT * FROM quorate.conflict WHERE table_name = coalesce($1, table_name) AND (state = 'open' OR NOT $2)
          ORDER BY id DESC LIMIT $3) c";

impl Admin {
    /// Deletes the decided conflicts that are older than so many days.
    pub(super) async fn expire_conflicts(&self, days: u16) -> Result<(), Error> {
        let sql = "DELETE FROM quorate.conflict WHERE id = ANY (ARRAY(
            SELECT id FROM quorate.conflict WHERE state = 'decided' AND at < now() - make_interval(days => $1)
            LIMIT $2 FOR UPDATE SKIP LOCKED))";
        let (days, most) = (i32::from(days), i64::from(EXPIRE_CONFLICTS));
        while self.0.execute(sql, &[&days, &most]).await? == u64::from(EXPIRE_CONFLICTS) {}
        Ok(())
    }

    /// The selected conflicts, the oldest first.
    ///
    /// # Errors
    /// [`Error::Sql`], [`Error::Local`].
    pub async fn conflicts(&self, filter: &ConflictFilter) -> Result<Vec<Conflict>, Error> {
        let most = i64::from(filter.most.min(CONFLICTS_MAX));
        self.json(LIST, &[&filter.table, &filter.open, &most]).await
    }
}
