//! Applies a peer's transactions, each as one transaction with the peer's commit timestamp.
//!
//! From PostgreSQL 16 on, a rollback advances the replication origin, too. So a transaction names
//! the end of the one before it, and an empty transaction names the real end afterwards. A crash
//! between the two would repeat one transaction, which changes no row but looks like a conflict.
//! Transactions with conflicts or with a judge therefore also store their end in a table.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::Lsn;
use quorate_logical::pgoutput::{Commit, Message};
use quorate_logical::{Connection, Pipeline, Statement};
use tokio::time::Instant;

use super::conflicts::Record;
use super::fast::{self, Piece, Statements};
use super::keys::Locked;
use super::spool::Spool;
use super::steps::{KeyPart, Relations, Step, parse};
use super::{TURN, parts, twins, wait_for_clock};
use crate::home::json;
use crate::limits::{
    APPLY_SLICE, ARRAY_ROWS_MIN, BATCH_TRANSACTIONS, LOCK_ATTEMPTS, LOCK_WAIT, STREAK_MAX,
};
use crate::rules::Version;
use crate::rules::conflict::{Change, decide, explain};
use crate::rules::judge::needs_judge;
use crate::rules::merge::{Arrival, Part};
use crate::schema::Table;
use crate::{Error, Home};

/// While a copy is due, this region lacks older changes of the peer.
const HEARD: &str = "
    UPDATE quorate.progress SET heard = $2, reported = $3,
        complete = CASE WHEN EXISTS (SELECT FROM quorate.copy WHERE region = $1) THEN complete ELSE $2 END
    WHERE region = $1";

/// The transaction ID makes PostgreSQL record the progress even if no row changes.
const SETUP: &str =
    "SELECT pg_current_xact_id(), pg_replication_origin_xact_setup($1, quorate.moment($2))";

/// The false condition keeps the row of this statement out of the next one's answer.
const SETUP_SLOW: &str = "
    SELECT WHERE num_nulls(pg_replication_origin_xact_setup($1, quorate.moment($2)),
        set_config('lock_timeout', $3, true)) < 0";

const APPLIED: &str = "UPDATE quorate.progress SET applied = $2 WHERE region = $1";

/// A peer's transaction.
pub(super) struct Transaction {
    pub(super) spool: Spool,
    pub(super) commit: Commit,
}

/// The digest of this region's rules, and the peer's time at which it had the same. Earlier changes
/// of the peer are applied under these rules too.
pub(crate) struct KnownRules {
    pub(crate) digest: String,
    pub(crate) at: i64,
}

/// A session that owns a peer's replication origin. After an error, it must be dropped.
pub(crate) struct Applier {
    pub(crate) db: Connection,
    home: String,
    peer: String,
    rules: KnownRules,
    /// The position in the peer's WAL up to which all changes are applied.
    applied: Lsn,
    relations: Relations,
    /// The tables by name, for parts.
    tables: HashMap<String, Arc<Table>>,
    statements: Statements,
    /// Transactions in the next round trip. Conflicts halve the number.
    window: usize,
    /// Transactions that skip the fast path after the next conflict. Conflicts in a row double it.
    streak: usize,
    setup: Statement,
    chain: Statement,
}

impl Applier {
    pub(crate) async fn open(home: &Home, peer: &str, rules: KnownRules) -> Result<Self, Error> {
        let mut db = home.session_with(&format!("quorate_{peer}")).await?;
        let mut this = Self {
            setup: db.prepare(SETUP).await?,
            chain: db.prepare("COMMIT AND CHAIN").await?,
            db,
            home: home.region.clone(),
            peer: peer.to_owned(),
            rules,
            applied: Lsn(0),
            relations: Relations::default(),
            tables: HashMap::new(),
            statements: Statements::default(),
            window: BATCH_TRANSACTIONS,
            streak: 1,
        };
        let stored = "SELECT applied - '0/0' FROM quorate.progress WHERE region = $1";
        let stored = Lsn(json(&mut this.db, stored, &[Some(peer)]).await?);
        this.applied = this.flush().await?.0.max(stored);
        Ok(this)
    }

    /// Forgets the position if the peer has created a new slot. After `quorate recover`, the peer's
    /// new commits may have smaller positions than its lost ones.
    pub(crate) async fn use_slot(&mut self, made: i64) -> Result<(), Error> {
        let made = made.to_string();
        let values = [Some(self.peer.as_str()), Some(&made)];
        let restart = "
            SELECT pg_replication_origin_session_reset(), pg_replication_origin_advance(origin, '0/0'),
                pg_replication_origin_session_setup(origin)
            FROM quorate.progress, concat('quorate_', region) origin
            WHERE region = $1 AND slot_made IS DISTINCT FROM $2";
        if !self.db.query(restart, &values).await?.is_empty() {
            self.applied = Lsn(0);
            let record =
                "UPDATE quorate.progress SET slot_made = $2, applied = '0/0' WHERE region = $1";
            self.db.query(record, &values).await?;
        }
        Ok(())
    }

    pub(crate) fn applied(&self) -> Lsn {
        self.applied
    }

    /// Flushes all applied transactions. Returns where they end in the peer's WAL, and in the local
    /// WAL.
    pub(super) async fn flush(&mut self) -> Result<(Lsn, Lsn), Error> {
        let sql = "SELECT json_build_array(coalesce(progress - '0/0', 0), pg_current_wal_flush_lsn() - '0/0')
                   FROM pg_replication_origin_session_progress(true) AS progress";
        let (theirs, ours) = json(&mut self.db, sql, &[]).await?;
        Ok((Lsn(theirs), Lsn(ours)))
    }

    /// Records that the peer has no further changes before a position.
    pub(super) async fn skip_to(&mut self, end: Lsn) -> Result<(), Error> {
        let end = self.applied.max(end);
        let sql = "SELECT pg_current_xact_id(), pg_replication_origin_xact_setup($1, now())";
        self.db.query(sql, &[Some(&end.to_string())]).await?;
        self.applied = end;
        Ok(())
    }

    /// Applies the first transactions, for about [`APPLY_SLICE`]. Returns their number. A joining region
    /// records no conflicts: it has no changes of its own, and its copies overtake the streams.
    pub(super) async fn apply(
        &mut self,
        all: &mut [Transaction],
        is_joining: bool,
    ) -> Result<usize, Error> {
        let newest = all.iter().map(|one| one.commit.at).max().unwrap_or_default();
        wait_for_clock(&mut self.db, newest).await?;
        let (mut next, until) = (0, Instant::now() + APPLY_SLICE);
        while next < all.len() && Instant::now() < until {
            let end = all.len().min(next + self.window);
            self.lock_turn("pg_advisory_lock_shared").await?;
            let done = self.apply_fast(&all[next..end]).await?;
            self.unlock_turn("pg_advisory_unlock_shared").await?;
            next += done;
            if next == end {
                (self.window, self.streak) = (BATCH_TRANSACTIONS.min(self.window * 2), 1);
                continue;
            }
            self.window = self.window.div_ceil(2);
            self.take_turn().await?;
            for one in all[next..].iter_mut().take(self.streak) {
                self.apply_patiently(one, is_joining).await?;
                next += 1;
                if Instant::now() >= until {
                    break;
                }
            }
            self.end_turn().await?;
            self.streak = if done > self.streak { 1 } else { STREAK_MAX.min(self.streak * 2) };
        }
        self.skip_to(self.applied).await?;
        Ok(next)
    }

    /// Takes the turn for several transactions. Otherwise each would wait for a whole repair.
    async fn take_turn(&mut self) -> Result<(), Error> {
        self.lock_turn("pg_advisory_lock").await
    }

    async fn end_turn(&mut self) -> Result<(), Error> {
        self.unlock_turn("pg_advisory_unlock").await
    }

    async fn lock_turn(&mut self, function: &str) -> Result<(), Error> {
        let sql = format!("SELECT set_config('lock_timeout', '0', true), {function}({TURN})");
        Ok(self.db.query(&sql, &[]).await.map(drop)?)
    }

    async fn unlock_turn(&mut self, function: &str) -> Result<(), Error> {
        Ok(self.db.query(&format!("SELECT {function}({TURN})"), &[]).await.map(drop)?)
    }

    /// Applies the first transactions in one round trip, as long as they meet no conflict. Returns
    /// their number.
    async fn apply_fast(&mut self, all: &[Transaction]) -> Result<usize, Error> {
        let (mut pipeline, mut ends, mut before) = (Pipeline::default(), Vec::new(), self.applied);
        self.statements.begin();
        pipeline.push(self.db.prepare("BEGIN").await?, []);
        for one in all {
            let Some((piece, received)) = self.plain(one)? else { break };
            let at = one.commit.at.to_string();
            pipeline.push(self.setup, [Some(&*before.to_string()), Some(&at)]);
            piece.encode(&at, &mut self.db, &mut self.statements, &mut pipeline).await?;
            if let Some(received) = &received {
                pipeline.push(
                    self.db.prepare(HEARD).await?,
                    [&self.peer, &at, received].map(|v| Some(&**v)),
                );
            }
            if piece.changes().any(|(table, _)| table.rule.judge().is_some()) {
                let end = one.commit.end.to_string();
                pipeline.push(self.db.prepare(APPLIED).await?, [Some(&*self.peer), Some(&end)]);
            }
            pipeline.push(self.chain, []);
            ends.push(pipeline.statements());
            before = one.commit.end;
        }
        if ends.is_empty() {
            return Ok(0);
        }
        pipeline.push(self.db.prepare("COMMIT").await?, []);
        let result = self.db.run(pipeline).await.map_err(Error::from);
        let done = ends.partition_point(|end| *end <= self.db.completed());
        match result {
            Ok(_) => {}
            Err(Error::Sql { .. } | Error::Busy) => self.db.batch("ROLLBACK").await?,
            Err(other) => return Err(other),
        }
        self.applied = all[..done].last().map_or(self.applied, |last| last.commit.end);
        Ok(done)
    }

    /// The changes of a transaction that may take the fast path, and its heartbeat.
    fn plain(&self, transaction: &Transaction) -> Result<Option<(Piece, Option<String>)>, Error> {
        let Some(messages) = transaction.spool.in_memory() else { return Ok(None) };
        let version = self.version(transaction.commit);
        let (mut piece, mut heartbeat) = (Piece::default(), None);
        for data in messages {
            let message = parse(data)?;
            if matches!(message, Message::Relation(_)) {
                return Ok(None);
            }
            for step in self.relations.steps(message, &version)? {
                match step {
                    Step::Change(table, change) if fast::suits(&table) => {
                        piece.push(&table, change)
                    }
                    Step::Heartbeat { received, rules } if self.check(&rules, &version).is_ok() => {
                        heartbeat = Some(received);
                    }
                    _ => return Ok(None),
                }
            }
        }
        Ok(Some((piece, heartbeat)))
    }

    /// Applies one transaction, and gives way to applications that hold its locks.
    async fn apply_patiently(
        &mut self,
        one: &mut Transaction,
        is_joining: bool,
    ) -> Result<(), Error> {
        let relations = self.relations.clone();
        for attempt in 0..LOCK_ATTEMPTS {
            match self.apply_one(one, LOCK_WAIT * (1 << attempt), is_joining).await {
                Err(Error::Busy) => self.db.batch("ROLLBACK").await?,
                done => return done,
            }
            self.relations.clone_from(&relations);
            self.end_turn().await?;
            self.take_turn().await?;
        }
        Err(Error::Busy)
    }

    async fn apply_one(
        &mut self,
        one: &mut Transaction,
        lock_wait: Duration,
        is_joining: bool,
    ) -> Result<(), Error> {
        let (version, at) = (self.version(one.commit), one.commit.at.to_string());
        let (before, wait) = (self.applied.to_string(), lock_wait.as_millis().to_string());
        self.db.defer("BEGIN", &[]).await?;
        self.db.defer(SETUP_SLOW, &[Some(&before), Some(&at), Some(&wait)]).await?;
        let (mut piece, mut merging) = (Piece::default(), None);
        for data in one.spool.read()? {
            let data = data?;
            let message = parse(&data)?;
            if let Message::Relation(relation) = &message {
                self.apply_piece(&mut piece, &at, is_joining).await?;
                self.apply_merge(merging.take(), None, is_joining).await?;
                if let Some(table) = self.relations.add(&mut self.db, relation).await? {
                    self.statements.forget(&table);
                    self.tables.insert(table.name.clone(), table);
                }
            }
            for step in self.relations.steps(message, &version)? {
                match step {
                    Step::Change(table, change) if fast::suits(&table) => {
                        piece.push(&table, change)
                    }
                    // The change waits for its part, which usually follows at once.
                    Step::Change(table, change) => {
                        self.apply_merge(merging.replace((table, change)), None, is_joining)
                            .await?;
                    }
                    Step::Part(part) => {
                        self.apply_merge(merging.take(), Some(part), is_joining).await?
                    }
                    Step::Discard(row) => twins::follow(&mut self.db, &self.peer, row).await?,
                    Step::Heartbeat { received, rules } => {
                        self.check(&rules, &version)?;
                        self.db
                            .defer(HEARD, &[&self.peer, &at, &received].map(|v| Some(&**v)))
                            .await?;
                    }
                }
            }
            if piece.is_full() {
                self.apply_piece(&mut piece, &at, is_joining).await?;
            }
        }
        self.apply_merge(merging, None, is_joining).await?;
        self.apply_piece(&mut piece, &at, is_joining).await?;
        self.db.defer(APPLIED, &[Some(&self.peer), Some(&one.commit.end.to_string())]).await?;
        self.db.query("COMMIT", &[]).await?;
        self.applied = one.commit.end;
        Ok(())
    }

    /// Applies and empties a piece: at once if it meets no conflict, or else key by key.
    async fn apply_piece(
        &mut self,
        piece: &mut Piece,
        at: &str,
        is_joining: bool,
    ) -> Result<(), Error> {
        let piece = std::mem::take(piece);
        if piece.rows() < ARRAY_ROWS_MIN || !self.try_piece(&piece, at).await? {
            for (table, change) in piece.changes() {
                let done = self.apply_change(table, change, None, is_joining).await;
                done.map_err(|error| error.in_table(&table.name))?;
            }
        }
        Ok(())
    }

    /// Returns `false` and changes nothing if the piece meets a conflict.
    async fn try_piece(&mut self, piece: &Piece, at: &str) -> Result<bool, Error> {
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
        if let Some(kind) = decision.conflict.filter(|_| !is_joining) {
            let because = explain(&table.rule, (&change.new.version).max(&locked.state.version));
            let mut record =
                Record::new(kind, decision.applies, because, &locked.state, &change.new);
            record.old = change.old.as_ref();
            if table.rule.judge() == Some(&self.home) && needs_judge(change, decision) {
                record.state = "waiting";
            }
            record.insert(db, table, &key).await?;
        }
        let state = if decision.applies { change.new.clone() } else { locked.state.clone() };
        parts::store(db, locked, state, Vec::from_iter(part), Arrival::Stream).await
    }

    fn version(&self, commit: Commit) -> Version {
        Version { at: commit.at, region: self.peer.clone() }
    }

    /// Stops at the heartbeat with which the peer begins other rules.
    fn check(&self, digest: &str, version: &Version) -> Result<(), Error> {
        if digest == self.rules.digest || version.at <= self.rules.at {
            return Ok(());
        }
        Err(Error::Refused(format!("{} has changed [regions.tables]", self.peer)))
    }
}
