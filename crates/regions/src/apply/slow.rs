//! Applies one transaction with the turn: one that is large, meets a conflict, or changes the schema.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_logical::Pipeline;
use quorate_logical::pgoutput::Message;

use super::applier::{APPLIED, Applier, HEARD, Transaction};
use super::changes::SchemaChange;
use super::conflicts::Record;
use super::fast::{self, Piece};
use super::keys::Locked;
use super::overtake::Obstacle;
use super::steps::{KeyPart, Step, parse};
use super::{parts, twins};
use crate::Error;
use crate::limits::{ARRAY_ROWS_MIN, CHANGE_LOCK_WAIT, LOCK_ATTEMPTS, LOCK_WAIT, PORTION_ROWS};
use crate::rules::conflict::{Change, decide, explain};
use crate::rules::judge::needs_judge;
use crate::rules::merge::{Arrival, Part};
use crate::rules::{Version, migration};
use crate::schema::Table;

/// The false condition keeps the row of this statement out of the next one's answer.
const SETUP: &str = "
    SELECT WHERE num_nulls(pg_replication_origin_xact_setup($1, quorate.moment($2)),
        set_config('lock_timeout', $3, true)) < 0";

const STRAY: &str = "
    INSERT INTO quorate.conflict (table_name, key, kind, applied, rule, because, remote_region, remote_at, remote_old_row, remote_row)
    VALUES ($1, '[]', 'table_missing', false, 'migration', 'a migration has removed or renamed the table',
        $2, quorate.moment($3), $4, $5)";

/// One attempt to apply a transaction.
struct Attempt {
    version: Version,
    /// The commit timestamp, as text.
    at: String,
    lock_wait: Duration,
    is_joining: bool,
    /// Whether no repair runs, so that the schema may change.
    may_change: bool,
    /// The changes that wait for their statement.
    piece: Piece,
    /// A change that waits for its part, which usually follows at once.
    merging: Option<(Arc<Table>, Change)>,
    /// The table whose updates bring all its rows again.
    resent: Option<String>,
    /// Whether a schema change has run, and whether one has ended a migration.
    has_changed: Option<bool>,
    /// The tables whose rows overtake a failed schema change.
    overtakers: BTreeSet<String>,
}

/// What must happen outside the transaction, and without the turn, before the next attempt.
enum Pause {
    /// This schema change must arrive from another region.
    Behind(u64),
    /// The transaction changes the schema, first by this change.
    Change(Box<SchemaChange>),
}

impl Applier<'_> {
    /// Applies one transaction, and gives way to applications that hold its locks. After an obstacle,
    /// nothing is applied, and this session no longer has the turn.
    pub(super) async fn apply_patiently(
        &mut self,
        one: &mut Transaction,
        is_joining: bool,
    ) -> Result<Option<Obstacle>, Error> {
        let (relations, region) = (self.relations.clone(), self.region);
        let (mut failures, mut repairs) = (0, None);
        loop {
            let most = if repairs.is_some() { CHANGE_LOCK_WAIT } else { Duration::MAX };
            let attempt = Attempt {
                version: self.version(one.commit),
                at: one.commit.at.to_string(),
                lock_wait: most.min(LOCK_WAIT * (1 << failures)),
                is_joining,
                may_change: repairs.is_some(),
                piece: Piece::default(),
                merging: None,
                resent: None,
                has_changed: None,
                overtakers: BTreeSet::new(),
            };
            let outcome = match self.apply_one(one, attempt).await {
                Ok(None) => return Ok(None),
                Ok(Some(pause)) => Ok(pause),
                Err(
                    it @ (Error::Busy
                    | Error::Sql { .. }
                    | Error::Table { .. }
                    | Error::Change { .. }),
                ) => Err(it),
                Err(other) => return Err(other),
            };
            self.db.batch("ROLLBACK").await?;
            self.relations.clone_from(&relations);
            self.end_turn().await?;
            let has_changed = self.look_for_changes().await?;
            failures += u32::from(outcome.is_err());
            match outcome {
                Ok(Pause::Behind(needs)) => {
                    repairs = None;
                    if !self.wait_for_change(needs).await? {
                        return Ok(Some(Obstacle::Behind));
                    }
                }
                Ok(Pause::Change(change)) => {
                    self.build_index(&change).await?;
                    // The session of repairs has statements for the tables as they were.
                    repairs.insert(region.repairs.lock().await).take();
                }
                Err(error @ Error::Change { .. }) => {
                    self.report_failure(&error);
                    return Ok(Some(Obstacle::Failed(error)));
                }
                // In the schema region, an application may have changed a table meanwhile.
                Err(error)
                    if failures < LOCK_ATTEMPTS
                        && (has_changed || matches!(error, Error::Busy)) => {}
                Err(error @ Error::Table { .. }) if self.fails_again(one.commit.end) => {
                    return Ok(Some(Obstacle::Failed(error)));
                }
                Err(error) => return Err(error),
            }
            self.take_turn().await?;
        }
    }

    async fn apply_one(
        &mut self,
        one: &mut Transaction,
        mut attempt: Attempt,
    ) -> Result<Option<Pause>, Error> {
        let (before, wait) = (self.applied.to_string(), attempt.lock_wait.as_millis().to_string());
        self.db.defer("BEGIN", &[]).await?;
        self.db.defer(SETUP, &[Some(&before), Some(&attempt.at), Some(&wait)]).await?;
        if attempt.may_change {
            self.db.query("SELECT quorate.date_back_rewrites()", &[]).await?;
        }
        let end = one.commit.end;
        for data in one.spool.read()? {
            let data = data?;
            let message = parse(&data)?;
            if let Message::Relation(relation) = &message {
                self.relations.describe(relation);
            } else if self.relations.table_of(&message).is_some_and(|it| self.leaves_out(it, end)) {
                continue;
            } else if let Some(id) = self.relations.unresolved(&message) {
                self.apply_waiting(&mut attempt).await?;
                if let Some(table) =
                    self.relations.resolve(&mut self.db, id, self.changes > 0).await?
                {
                    self.statements.forget(&table);
                    self.tables.insert(table.name.clone(), table);
                }
            }
            for step in self.relations.steps(message, &attempt.version)? {
                match (step.table(), self.overtaking.is_some()) {
                    (Some(table), _) if self.leaves_out(table, end) => continue,
                    (Some(table), true) => _ = attempt.overtakers.insert(table.to_owned()),
                    (None, true) => continue,
                    (_, false) => {}
                }
                if let Some(pause) = self.take_step(step, &mut attempt).await? {
                    return Ok(Some(pause));
                }
            }
            if attempt.piece.is_full() {
                self.apply_piece(&mut attempt.piece, &attempt.at, attempt.is_joining).await?;
            }
        }
        self.apply_waiting(&mut attempt).await?;
        if self.overtaking.is_some() {
            self.store_places(&attempt.overtakers, end).await?;
            self.db.query("COMMIT", &[]).await?;
            return Ok(None);
        }
        self.db.defer(APPLIED, &[Some(&self.peer), Some(&end.to_string())]).await?;
        match attempt.has_changed {
            Some(ends_migration) => self.commit_changes(ends_migration).await?,
            None => _ = self.db.query("COMMIT", &[]).await?,
        }
        self.applied = end;
        Ok(None)
    }

    async fn take_step(
        &mut self,
        step: Step,
        attempt: &mut Attempt,
    ) -> Result<Option<Pause>, Error> {
        let is_joining = attempt.is_joining;
        match step {
            Step::Change(table, mut change) => {
                if attempt.resent.as_ref() == Some(&table.name) {
                    change.old = None;
                }
                if !fast::suits(&table) {
                    self.apply_merge(attempt.merging.replace((table, change)), None, is_joining)
                        .await?;
                // After an update or a delete, the peer sends a table without a key again.
                } else if !table.is_keyless() || change.old.is_none() {
                    attempt.piece.push(&table, change);
                }
            }
            Step::Part(part) => {
                self.apply_merge(attempt.merging.take(), Some(part), is_joining).await?
            }
            Step::Discard(row) => twins::follow(&mut self.db, &self.peer, row).await?,
            Step::Stray(table, [old, new]) => {
                let head = [&table, &self.peer, &attempt.at].map(|value| Some(value.as_str()));
                self.db
                    .defer(STRAY, &[&head[..], &[old.as_deref(), new.as_deref()]].concat())
                    .await?;
            }
            Step::Heartbeat(it) if migration::must_wait(self.changes, it.needs) => {
                return Ok(Some(Pause::Behind(it.needs)));
            }
            Step::Heartbeat(heartbeat) => {
                self.check(&heartbeat, &attempt.version)?;
                let values = self.heard(&attempt.at, heartbeat);
                self.db.defer(HEARD, &values.each_ref().map(|value| Some(&**value))).await?;
            }
            Step::Schema(change) if migration::must_wait(self.changes + 1, change.number) => {
                return Ok(Some(Pause::Behind(change.number - 1)));
            }
            Step::Schema(change) if !attempt.may_change => return Ok(Some(Pause::Change(change))),
            Step::Schema(change) => {
                self.apply_waiting(attempt).await?;
                self.run_change(&change, false, attempt.lock_wait).await?;
                attempt.resent = change.resent_table();
                attempt.has_changed = Some(change.kind == "release");
            }
        }
        Ok(None)
    }

    async fn apply_waiting(&mut self, attempt: &mut Attempt) -> Result<(), Error> {
        self.apply_merge(attempt.merging.take(), None, attempt.is_joining).await?;
        self.apply_piece(&mut attempt.piece, &attempt.at, attempt.is_joining).await
    }

    /// Applies and empties a piece: at once if it meets no conflict, or else in portions. A portion
    /// with a conflict goes key by key.
    async fn apply_piece(
        &mut self,
        piece: &mut Piece,
        at: &str,
        is_joining: bool,
    ) -> Result<(), Error> {
        let piece = std::mem::take(piece);
        if piece.rows() > PORTION_ROWS && self.try_piece(&piece, at).await? {
            return Ok(());
        }
        for portion in piece.into_portions() {
            if self.try_piece(&portion, at).await? {
                continue;
            }
            for (table, change) in portion.changes() {
                let done = match table.is_keyless() {
                    true => self.insert_keyless(table, change).await,
                    false => self.apply_change(table, change, None, is_joining).await,
                };
                done.map_err(|error| error.in_table(&table.name))?;
            }
        }
        Ok(())
    }

    async fn insert_keyless(&mut self, table: &Table, change: &Change) -> Result<(), Error> {
        let columns = match table.columns.is_empty() {
            true => String::new(),
            false => format!("({})", table.each(|_, column| column.sql())),
        };
        let sql = format!(
            "INSERT INTO {} {columns} OVERRIDING SYSTEM VALUE SELECT {} WHERE {}",
            table.sql,
            table.each(|n, column| format!("${n}::{}", column.type_name)),
            table.is_unchanged()
        );
        let values: Vec<_> = change.new.row.iter().flatten().map(Option::as_deref).collect();
        Ok(self.db.query(&sql, &values).await.map(drop)?)
    }

    /// Returns `false` and changes nothing if the piece meets a conflict, or is not worth arrays.
    async fn try_piece(&mut self, piece: &Piece, at: &str) -> Result<bool, Error> {
        // A table without columns gives no arrays.
        let has_arrays = piece.changes().all(|(table, _)| !table.columns.is_empty());
        if piece.rows() < ARRAY_ROWS_MIN || !has_arrays {
            return Ok(false);
        }
        let mut pipeline = Pipeline::default();
        self.statements.begin();
        pipeline.push(self.db.prepare("SAVEPOINT piece").await?, []);
        piece.encode(at, &mut self.db, &mut self.statements, &mut pipeline).await?;
        pipeline.push(self.db.prepare("RELEASE piece").await?, []);
        match self.db.run(pipeline).await.map_err(Error::from) {
            Err(Error::Sql { .. }) => self.db.batch("ROLLBACK TO piece; RELEASE piece").await?,
            other => return other.map(|_| true),
        }
        Ok(false)
    }

    /// Applies a change of a table with merged columns, then a part: together if their key is the same.
    async fn apply_merge(
        &mut self,
        change: Option<(Arc<Table>, Change)>,
        mut part: Option<KeyPart>,
        is_joining: bool,
    ) -> Result<(), Error> {
        if let Some((table, change)) = change {
            let own =
                part.take_if(|it| it.table == table.name && it.key == table.changed_key(&change));
            let done = self.apply_change(&table, &change, own.map(|it| it.part), is_joining).await;
            done.map_err(|error| error.in_table(&table.name))?;
        }
        let Some(KeyPart { table, key, part }) = part else { return Ok(()) };
        if !self.tables.contains_key(&table)
            && let Some(found) = Table::find(&mut self.db, &table).await?
        {
            self.tables.insert(table.clone(), found.into());
        }
        let Some(table) = self.tables.get(&table) else { return Ok(()) };
        let named = |error: Error| error.in_table(&table.name);
        let locked = Locked::new(&mut self.db, table, key).await.map_err(named)?;
        let state = locked.state.clone();
        parts::store(&mut self.db, locked, state, vec![part], Arrival::Stream).await.map_err(named)
    }

    /// Applies or rejects the change of one key, and records a conflict.
    async fn apply_change(
        &mut self,
        table: &Table,
        change: &Change,
        part: Option<Part>,
        is_joining: bool,
    ) -> Result<(), Error> {
        let (db, key) = (&mut self.db, table.changed_key(change));
        let locked = Locked::new(db, table, key.clone()).await?;
        let merged: Vec<_> = table.merged().map(|(at, _)| at).collect();
        let decision = decide(change, &locked.state, &merged);
        // A row that this transaction wrote on the fast path has no commit timestamp yet, so any old
        // tombstone seems newer. As on the fast path, the expected row means no conflict.
        let only_seems_deleted = decision.applies
            && locked.state.row.is_none()
            && change.old.as_ref().is_some_and(|old| locked.visible_row() == Some(old));
        let conflict = decision.to_record(table.rule.judge().is_some(), table.may_draw_keys());
        if let Some(kind) = conflict.filter(|_| !is_joining && !only_seems_deleted) {
            let because = explain(&table.rule, (&change.new.version).max(&locked.state.version));
            let mut record =
                Record::new(kind, decision.applies, because, &locked.state, &change.new);
            record.old = change.old.as_ref();
            if table.rule.judge() == Some(&self.region.home.region) && needs_judge(change, decision)
            {
                record.state = "waiting";
            }
            record.insert(db, table, &key).await?;
        }
        let state = if decision.applies { change.new.clone() } else { locked.state.clone() };
        parts::store(db, locked, state, Vec::from_iter(part), Arrival::Stream).await
    }
}
