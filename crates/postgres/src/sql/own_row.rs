//! Quorate's own row: the last writer's term, the time for restore drills, and the saved slots.
//! No election or answer needs it.
//!
//! It stands in `quorate.term`. But a change of that table would stop the subscribers of a publication
//! that includes it, such as one `FOR ALL TABLES` after a take-over. The row is then *diverted*: it
//! stands as JSON in the comment on role `quorate`, which only physical replication carries.

use quorate_core::{NodeId, Term, TimelineId};

use super::{Admin, field, is_true, literal, need};
use crate::base::Error;
use crate::base::limits::LOCK_WAIT;

const IS_PUBLISHED: &str = "(pg_relation_is_publishable('quorate.term') AND EXISTS (
    SELECT FROM pg_publication WHERE puballtables
    UNION ALL SELECT FROM pg_publication_rel WHERE prrelid = 'quorate.term'::regclass
    UNION ALL SELECT FROM pg_publication_namespace WHERE pnnspid = 'quorate'::regnamespace))";

const COMMENT: &str = "pg_shdescription WHERE objoid = to_regrole('quorate')
    AND classoid = 'pg_authid'::regclass AND starts_with(description, '{\"')";

/// The row's time, in microseconds since 1970.
const CANARY: &str = "(extract(epoch FROM (fields ->> 'at')::timestamptz) * 1000000)::bigint";

/// A subquery with at most one row: its `fields` as JSON, and the transaction that has `written` it.
pub(crate) fn row() -> String {
    format!(
        "(SELECT 1 AS place, description::jsonb AS fields, xmin AS written FROM {COMMENT}
          UNION ALL SELECT 2, to_jsonb(t), xmin FROM quorate.term t ORDER BY 1 LIMIT 1) AS own_row"
    )
}

/// A query: whether changes need [`change_diverted`].
pub(crate) fn is_diverted() -> String {
    format!("SELECT {IS_PUBLISHED} OR EXISTS (SELECT FROM {COMMENT})")
}

/// A superuser's statement that sets fields, given as arguments of `jsonb_build_object`. Once the
/// publication is gone, it moves the row back.
pub(crate) fn change_diverted(pairs: &str) -> String {
    let row = row();
    let block = format!(
        "DECLARE changed jsonb; BEGIN
            LOCK quorate.term IN SHARE UPDATE EXCLUSIVE MODE;
            changed := (SELECT coalesce(fields, '{{}}') || jsonb_build_object({pairs})
                FROM (SELECT) AS one LEFT JOIN {row} ON true);
            IF {IS_PUBLISHED} THEN
                EXECUTE format('COMMENT ON ROLE quorate IS %L', changed);
            ELSE
                SET LOCAL ROLE quorate;
                DELETE FROM quorate.term;
                INSERT INTO quorate.term SELECT * FROM jsonb_populate_record(NULL::quorate.term, changed);
                RESET ROLE;
                COMMENT ON ROLE quorate IS NULL;
            END IF;
        END"
    );
    format!("DO {}", literal(&block))
}

/// A superuser's statement that removes a former cluster's row. A new cluster counts terms from 1.
pub(crate) fn forget() -> String {
    format!(
        "DO $$ BEGIN
            IF to_regclass('quorate.term') IS NULL THEN
                RETURN;
            END IF;
            IF {IS_PUBLISHED} OR EXISTS (SELECT FROM {COMMENT}) THEN
                COMMENT ON ROLE quorate IS '{{\"term\": 0}}';
            ELSE
                DELETE FROM quorate.term;
            END IF;
        END $$"
    )
}

fn without_lock_waits(sql: &str) -> String {
    format!("SET LOCAL lock_timeout = {}; {sql}", LOCK_WAIT.as_millis())
}

impl Admin {
    /// The term and timeline in the row. It may come from a dump of another cluster.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`], also if the table is locked or missing.
    pub async fn recorded_term(&self) -> Result<Option<(Term, TimelineId)>, Error> {
        let sql =
            format!("SELECT max(fields ->> 'term'), max(fields ->> 'timeline') FROM {}", row());
        let row = self.questions.row("read quorate.term", &without_lock_waits(&sql)).await?;
        let term = field(&row, 0, "a term")?.map(Term);
        Ok(term.zip(field(&row, 1, "a timeline")?.map(TimelineId)))
    }

    /// Whether the row has this term, and stands where it belongs.
    ///
    /// # Errors
    /// As [`Admin::recorded_term`].
    pub async fn is_recorded(&self, term: Term, tli: TimelineId) -> Result<bool, Error> {
        let sql = format!(
            "SELECT FROM {} WHERE fields @> '{{\"term\": {term}, \"timeline\": {tli}}}'
             AND (place = 2 OR {IS_PUBLISHED})",
            row()
        );
        let answer = self.questions.ask("read quorate.term", &without_lock_waits(&sql)).await?;
        Ok(!answer.rows.is_empty())
    }

    /// Records the writer, without waiting for locks or standbys.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn record_term(
        &self,
        term: Term,
        tli: TimelineId,
        node: NodeId,
    ) -> Result<(), Error> {
        const ACTION: &str = "record the term in quorate.term";
        if self.is_row_diverted().await? {
            let pairs = format!(
                "'term', {term}, 'timeline', {tli}, 'node', '{node}', 'at', clock_timestamp()"
            );
            let superuser = self.superuser().await.noting(&self.failures);
            let sql = without_lock_waits(&change_diverted(&pairs));
            return superuser.ask(ACTION, &sql).await.map(drop);
        }
        let sql = format!(
            "INSERT INTO quorate.term (term, timeline, node, at) \
             VALUES ({term}, {tli}, '{node}', clock_timestamp()) \
             ON CONFLICT ((true)) DO UPDATE SET term = excluded.term, \
             timeline = excluded.timeline, node = excluded.node, at = excluded.at"
        );
        self.questions.ask(ACTION, &without_lock_waits(&sql)).await.map(drop)
    }

    /// Removes the former cluster's term from a restored server.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn forget_term(&self) -> Result<(), Error> {
        let sql = format!("BEGIN READ WRITE; {}; COMMIT", forget());
        self.superuser().await.ask("remove the former cluster's term", &sql).await.map(drop)
    }

    /// Changes the row on this writer, and returns its new time once standbys hold it. The caller
    /// limits the time.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn write_canary(&self) -> Result<i64, Error> {
        let later = |at: &str| format!("greatest(clock_timestamp(), {at} + interval '1 us')");
        let superuser;
        let (pool, change) = if self.is_row_diverted().await? {
            superuser = self.superuser().await;
            let pairs = format!("'at', {}", later("(fields ->> 'at')::timestamptz"));
            (&superuser, change_diverted(&pairs))
        } else {
            (&self.slow, format!("UPDATE quorate.term SET at = {}", later("at")))
        };
        let read = format!("SELECT {CANARY} FROM {}", row());
        let sql = format!("BEGIN; SET LOCAL synchronous_commit = on; {change}; {read}; COMMIT");
        need(&pool.row("change Quorate's own row", &sql).await?, 0, "a time")
    }

    /// Whether this server has the change that [`Admin::write_canary`] returned, or a later one.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn has_canary(&self, canary: i64) -> Result<bool, Error> {
        let sql = format!("SELECT bool_or({CANARY} >= {canary}) FROM {}", row());
        Ok(is_true(&self.questions.row("read Quorate's own row", &sql).await?, 0))
    }

    async fn is_row_diverted(&self) -> Result<bool, Error> {
        let sql = without_lock_waits(&is_diverted());
        Ok(is_true(&self.questions.row("look for publications of quorate.term", &sql).await?, 0))
    }
}
