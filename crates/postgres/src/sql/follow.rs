//! Queries for a cluster that follows, and for the one that it follows.

use quorate_core::state::WallMillis;
use quorate_core::{Lsn, Term};

use super::{Admin, field, is_true, literal};
use crate::base::Error;

impl Admin {
    /// Up to where the best standby of this name has flushed WAL. `None`: none streams.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn flushed_by(&self, name: &str) -> Result<Option<Lsn>, Error> {
        let sql = format!(
            "SELECT max(flush_lsn) FROM pg_stat_replication \
             WHERE usename = 'quorate' AND application_name = {}",
            literal(name)
        );
        field(&self.questions.row("report the follower's position", &sql).await?, 0, "a position")
    }

    /// The names of the replication slots that outlive their sessions.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn lasting_slots(&self) -> Result<Vec<String>, Error> {
        let sql = "SELECT slot_name FROM pg_replication_slots WHERE NOT temporary ORDER BY 1";
        let rows = self.questions.ask("list its slots", sql).await?.rows;
        Ok(rows.iter().filter_map(|row| row.get(0).map(str::to_owned)).collect())
    }

    /// The term in `quorate.term`; 0 in a database that Quorate has never written.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn marked_term(&self) -> Result<Term, Error> {
        let action = "report its last term";
        let row = self.questions.row(action, "SELECT to_regclass('quorate.term') IS NULL").await?;
        if is_true(&row, 0) {
            return Ok(Term(0));
        }
        Ok(self.recorded_term().await?.map_or(Term(0), |(term, _)| term))
    }

    /// The time of the last replayed commit, by its writer's clock, and a position after it.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn last_replayed_commit(&self) -> Result<Option<(WallMillis, Lsn)>, Error> {
        let sql = "SELECT floor(extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000), \
                   pg_last_wal_replay_lsn()";
        let row = self.questions.row("report its last commit", sql).await?;
        Ok(field(&row, 0, "a time")?.zip(field(&row, 1, "a position")?))
    }
}
