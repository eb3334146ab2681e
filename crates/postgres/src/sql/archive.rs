//! Reports how far the server is with archiving its WAL.

use quorate_core::status::Archive;

use super::{Admin, is_true, need};
use crate::base::Error;

/// Each segment that waits for the archive has a file that ends in `.ready`, created when the
/// segment was complete. A standby archives only with `archive_mode = always`. A server that does
/// not archive may have such files, too.
const QUERY: &str = "SELECT current_setting('archive_mode') = 'always' \
     OR current_setting('archive_mode') = 'on' AND NOT pg_is_in_recovery(), count(*), \
     coalesce(greatest(extract(epoch FROM clock_timestamp() - min(modification)) * 1000, 0), 0)::bigint, \
     (SELECT last_failed_time > coalesce(last_archived_time, '-infinity') FROM pg_stat_archiver) \
     FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'";

impl Admin {
    /// The state of the archive; `None` when this server does not archive.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`], [`Error::Unreadable`].
    pub async fn archive(&self) -> Result<Option<Archive>, Error> {
        let row = self.questions.row("report the state of its archive", QUERY).await?;
        if !is_true(&row, 0) {
            return Ok(None);
        }
        Ok(Some(Archive {
            waiting: need(&row, 1, "a number of WAL segments")?,
            oldest_ms: need(&row, 2, "the age of a WAL segment")?,
            failing: is_true(&row, 3),
        }))
    }
}
