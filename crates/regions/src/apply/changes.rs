//! Runs the schema changes of another region. See `schema/sql/changes/replay.sql`.

use std::time::Duration;

use quorate_logical::Connection;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::applier::Applier;
use super::fast::Statements;
use crate::home::{ANCIENT, Admin, application_name, json};
use crate::limits::{CHANGE_LOCK_WAIT, CHANGE_WAIT_SHOWN, MIGRATION_LOOK};
use crate::rules::migration::{may_run, must_wait};
use crate::{Error, Region};

const TASK: &str = "follow the schema";

const HAND_OVER: &str = "
    INSERT INTO quorate.next_change (number, region, kind, statement, detail, builder)
    VALUES ($1, $2, $3, $4, $5::text::jsonb, $6) ON CONFLICT (number) DO UPDATE
    SET (region, kind, statement, detail, builder) = (excluded.region, excluded.kind, excluded.statement, excluded.detail, excluded.builder)";

/// A peer may then fetch the removed region's last changes from the others' logs.
const HAS_LOST_LEADER: &str = "
    SELECT to_json(EXISTS (SELECT FROM quorate.plan JOIN quorate.region r ON r.name = region WHERE removal <> 'announced'))";

const IS_STUCK_ON_ROWS: &str = "
    SELECT to_json(EXISTS (SELECT FROM quorate.next_change WHERE region = $1) AND EXISTS (SELECT FROM quorate.copy))";

/// A row of `quorate.change`.
#[derive(Debug, Deserialize)]
pub(crate) struct SchemaChange {
    pub(super) number: u64,
    pub(crate) region: String,
    pub(super) kind: String,
    pub(super) statement: Option<String>,
    pub(super) detail: Value,
}

impl SchemaChange {
    /// Whether the change relies on the rows of a table.
    pub(crate) fn is_breaking(&self) -> bool {
        self.detail["breaking"].as_array().is_some_and(|tables| !tables.is_empty())
    }

    /// The time at which a migration has ended with this change.
    pub(crate) fn released_at(&self) -> Option<i64> {
        self.detail["released_at"].as_i64()
    }

    /// The table whose rows follow as updates.
    pub(super) fn resent_table(&self) -> Option<String> {
        self.detail["table"]
            .as_str()
            .filter(|_| self.detail["is_resent"] == true)
            .map(str::to_owned)
    }

    /// The tables whose rows must wait while the change does. `None`: perhaps any.
    pub(super) fn tables(&self) -> Option<Vec<String>> {
        let names = |field: &str| Vec::<String>::deserialize(&self.detail[field]).ok();
        match self.kind.as_str() {
            "statement" => names("tables"),
            // Without `breaking`, the same transaction has created the table.
            "empty" => Some(names("breaking").unwrap_or_default()),
            "resent" | "release" => Some(Vec::new()),
            _ => None,
        }
    }

    fn failure(&self, error: Error) -> Error {
        let summary = self.detail["summary"].as_str().unwrap_or(&self.kind).to_owned();
        match error {
            Error::Sql { .. } => {
                Error::Change { number: self.number, summary, source: error.into() }
            }
            other => other,
        }
    }
}

/// Shows why a stream waits, until it is dropped.
pub(super) struct Waiting<'a>(pub(super) &'a Region, pub(super) String);

impl Waiting<'_> {
    pub(super) fn show(&self, why: String) {
        self.0.shared().waits.insert(self.1.clone(), why);
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.shared().waits.remove(&self.1);
    }
}

impl Applier<'_> {
    /// The number of this region's last schema change.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// Forgets all tables and statements if the schema has changed. Returns whether it has.
    pub(super) async fn look_for_changes(&mut self) -> Result<bool, Error> {
        let changes = json(&mut self.db, "SELECT changes FROM quorate.plan", &[]).await?;
        let has_changed = changes != self.changes;
        if has_changed {
            self.forget_tables(changes).await?;
        }
        Ok(has_changed)
    }

    pub(super) async fn forget_tables(&mut self, changes: u64) -> Result<(), Error> {
        (self.changes, self.statements) = (changes, Statements::default());
        self.relations.forget();
        self.tables.clear();
        Ok(self.db.forget_statements().await?)
    }

    /// Whether the region that made the last change is removed, and sends no more.
    pub(crate) async fn has_lost_leader(&mut self) -> Result<bool, Error> {
        json(&mut self.db, HAS_LOST_LEADER, &[]).await
    }

    /// Whether a change of this stream has not run while rows were missing. The copy of those rows waits
    /// for that change, so the change must come from the log.
    pub(crate) async fn is_stuck_on_rows(&mut self) -> Result<bool, Error> {
        json(&mut self.db, IS_STUCK_ON_ROWS, &[Some(&self.peer)]).await
    }

    /// Waits until another stream has brought a change. Returns `false` if the change has failed there,
    /// and rows may overtake it.
    pub(super) async fn wait_for_change(&mut self, needs: u64) -> Result<bool, Error> {
        let (begun, _shown) = (Instant::now(), Waiting(self.region, self.peer.clone()));
        while must_wait(self.changes, needs) {
            if self.is_waiting(needs).await? && self.may_overtake().await? {
                return Ok(false);
            }
            self.show_wait(needs, begun).await?;
            sleep(MIGRATION_LOOK).await;
            self.look_for_changes().await?;
        }
        Ok(true)
    }

    /// Reports a long wait for a change. Fails if no stream will bring it.
    pub(super) async fn show_wait(&mut self, needs: u64, begun: Instant) -> Result<(), Error> {
        let why = format!("its next rows need schema change {needs}, which has not arrived");
        if begun.elapsed() <= CHANGE_WAIT_SHOWN {
            return Ok(());
        } else if self.has_lost_leader().await? {
            return Err(Error::Refused(why));
        }
        self.region.shared().waits.insert(self.peer.clone(), why);
        Ok(())
    }

    /// Runs the next change within the open transaction, which has the turn. `lacks_rows`: the change
    /// comes from the peer's log, without the rows around it.
    pub(crate) async fn run_change(
        &mut self,
        change: &SchemaChange,
        lacks_rows: bool,
        lock_wait: Duration,
    ) -> Result<(), Error> {
        let number = change.number;
        if number <= self.changes {
            return Err(Error::Refused(format!(
                "{} has made a schema change {number} of its own, so two regions have changed the \
                 schema: remove one of them, and rejoin it under a new name",
                change.region
            )));
        }
        self.hand_over(change, None).await?;
        let is_copying = "SELECT to_json(EXISTS (SELECT FROM quorate.copy WHERE region = $1))";
        let is_copying = json(&mut self.db, is_copying, &[Some(&self.peer)]).await?;
        if !lacks_rows && !may_run(change.is_breaking(), is_copying) {
            return Err(Error::Refused(format!(
                "schema change {number} needs rows that are not copied yet"
            )));
        }
        // The change's author may have replaced the session's prepared statements.
        let run = format!(
            "SELECT quorate.run_change({number}, {lacks_rows}); SET LOCAL lock_timeout = {}",
            lock_wait.as_millis()
        );
        self.db.batch(&run).await.map_err(|error| change.failure(error.into()))?;
        self.forget_tables(number).await
    }

    /// Commits a transaction with schema changes. First a heartbeat tells the other regions that this
    /// region's later rows may need them.
    pub(crate) async fn commit_changes(&mut self, ends_migration: bool) -> Result<(), Error> {
        self.db.batch(&format!("SELECT quorate.pass_keys({ends_migration})")).await?;
        let (mark, needs) = (
            "UPDATE quorate.heartbeat SET needs = greatest(needs, $1)",
            self.changes.cast_signed(),
        );
        self.admin().await?.0.execute(mark, &[&needs]).await?;
        self.db.batch("COMMIT").await?;
        self.region.note(TASK, None);
        self.region.migration_step.notify_one();
        tracing::info!(region = self.peer, needs, "this region has applied schema changes");
        Ok(())
    }

    /// Begins a transaction for changes from a peer's log. Its rows are older than all others.
    pub(crate) async fn begin_catch_up(&mut self) -> Result<(), Error> {
        self.take_turn().await?;
        let begin = format!(
            "BEGIN; SET LOCAL lock_timeout = {}; SELECT pg_replication_origin_xact_setup('{}', '{ANCIENT}')",
            CHANGE_LOCK_WAIT.as_millis(),
            self.applied
        );
        Ok(self.db.batch(&begin).await?)
    }

    /// Ends that transaction, with its changes if there are any.
    pub(crate) async fn end_catch_up(&mut self, has_changed: bool) -> Result<(), Error> {
        match has_changed {
            true => self.commit_changes(true).await?,
            false => self.db.batch("COMMIT").await?,
        }
        self.end_turn().await
    }

    /// Shows a failed change as a problem of the whole region, until a change has run.
    pub(crate) fn report_failure(&self, error: &Error) {
        if matches!(error, Error::Change { .. }) {
            self.region.note(TASK, Some(error));
        }
    }

    /// Builds an index concurrently if its author has, so that applications keep writing. That takes
    /// a session of the author. If this fails, the change builds the index in its transaction.
    pub(super) async fn build_index(&mut self, change: &SchemaChange) -> Result<(), Error> {
        let (Some(statement), Some(role), Some(index)) =
            (&change.statement, change.detail["role"].as_str(), change.detail["index"].as_str())
        else {
            return Ok(());
        };
        let may_build =
            "SELECT to_json(to_regclass($1) IS NULL AND ($3 OR NOT quorate.is_superuser($2)))";
        let is_superuser = change.detail["is_superuser"] == true;
        if !self.admin().await?.json(may_build, &[&index, &role, &is_superuser]).await? {
            return Ok(());
        }
        let (home, name) = (&self.region.home, application_name("index"));
        let login = [
            ("user", role),
            ("database", &home.database),
            ("application_name", &name),
            ("statement_timeout", "0"),
            ("lock_timeout", "0"),
            ("client_connection_check_interval", "1s"),
        ];
        let Ok(mut builder) = Connection::local(&home.socket, &login).await else { return Ok(()) };
        let pid = json(&mut builder, "SELECT pg_backend_pid()", &[]).await?;
        self.hand_over(change, Some(pid)).await?;
        let configure = "SELECT set_config(key, value, false) FROM jsonb_each_text($1)";
        if builder.query(configure, &[Some(&change.detail["settings"].to_string())]).await.is_ok() {
            let _repeated_by_the_change = builder.batch(statement).await;
        }
        self.hand_over(change, None).await
    }

    async fn hand_over(
        &mut self,
        change: &SchemaChange,
        builder: Option<i32>,
    ) -> Result<(), Error> {
        let SchemaChange { number, region, kind, statement, detail } = change;
        let (number, detail) = (number.cast_signed(), detail.to_string());
        let admin = self.admin().await?;
        admin.0.execute(HAND_OVER, &[&number, region, kind, statement, &detail, &builder]).await?;
        Ok(())
    }

    async fn admin(&mut self) -> Result<&Admin, Error> {
        let admin = match self.admin.take() {
            Some(admin) => admin,
            None => {
                // The applier's commit follows in the WAL. A heartbeat may wait for a standby.
                let admin = self.region.home.admin().await?;
                admin
                    .0
                    .batch_execute("SET synchronous_commit = off; SET lock_timeout = '1min'")
                    .await?;
                admin
            }
        };
        Ok(self.admin.insert(admin))
    }
}
