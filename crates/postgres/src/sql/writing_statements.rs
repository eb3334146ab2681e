//! Cancels running statements that write, before they fill a disk.

use tokio_postgres::SimpleQueryRow;

use super::backends::STATEMENT_MAX;
use super::connection::Pool;
use super::{Admin, from_hex, literal, need, statement_as_hex};
use crate::base::Error;

/// The processes that run a statement now, and whose transaction has written. A concurrent build of
/// an index writes without a transaction ID.
///
/// A commit that waits for standbys is left out, because the writer would show it too early. So is a
/// process that waits for a lock. A cancelled subscription might disable itself.
const WRITING: &str = "FROM pg_stat_activity WHERE state = 'active' \
    AND (backend_xid IS NOT NULL OR pid IN (SELECT pid FROM pg_stat_progress_create_index)) \
    AND wait_event IS DISTINCT FROM 'SyncRep' AND wait_event_type IS DISTINCT FROM 'Lock' \
    AND backend_type NOT LIKE ALL (ARRAY['autovacuum %', 'logical replication %', 'parallel worker']) \
    AND usename <> 'quorate' AND application_name <> 'quorate agent'";

/// Identifies one run of a statement.
const RUN: &str = "concat(pid, ' ', extract(epoch FROM query_start))";

/// A running statement in a transaction that has written.
#[derive(Debug, Clone)]
pub struct WritingStatement {
    /// Its process.
    pub pid: i32,
    /// The beginning of its text.
    pub text: String,
    /// Whether that is all of it.
    pub is_whole: bool,
    run: String,
}

impl Admin {
    /// Cancels the writing statements that `chooses` accepts, and returns their processes.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`], [`Error::Unreadable`].
    pub async fn cancel_writing_statements(
        &self,
        chooses: impl Fn(&WritingStatement) -> bool,
    ) -> Result<Vec<i32>, Error> {
        // PostgreSQL cuts the text between two characters, which have up to four bytes.
        let is_whole = format!(
            "octet_length(query) + 4 < least({STATEMENT_MAX}, \
             pg_size_bytes(current_setting('track_activity_query_size')))"
        );
        let sql = format!("SELECT pid, {}, {is_whole}, {RUN} {WRITING}", statement_as_hex());
        let rows = self.questions.ask("list the statements that write", &sql).await?.rows;
        let found: Vec<_> = rows.iter().map(statement).collect::<Result<_, _>>()?;
        let runs: Vec<_> =
            found.iter().filter(|it| chooses(it)).map(|it| literal(&it.run)).collect();
        if runs.is_empty() {
            return Ok(Vec::new());
        }
        let runs = runs.join(", ");
        let sql = format!("SELECT pid, pg_cancel_backend(pid) {WRITING} AND {RUN} IN ({runs})");
        // Only a superuser may cancel a superuser's statement.
        let superuser = Pool::superuser(&self.options, &self.superuser).without_lock_waits();
        let answer = match superuser.ask("cancel the statements that write", &sql).await {
            Err(Error::Connect(_)) => {
                self.questions.ask("cancel the statements that write", &sql).await
            }
            answer => answer,
        };
        answer?.rows.iter().map(|row| need(row, 0, "a process ID")).collect()
    }
}

fn statement(row: &SimpleQueryRow) -> Result<WritingStatement, Error> {
    Ok(WritingStatement {
        pid: need(row, 0, "a process ID")?,
        text: from_hex(row.get(1).unwrap_or_default()),
        is_whole: super::is_true(row, 2),
        run: need(row, 3, "the start of a statement")?,
    })
}
