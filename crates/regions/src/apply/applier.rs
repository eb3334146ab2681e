//! Applies a peer's transactions, each as one transaction with the peer's commit timestamp.
//!
//! From PostgreSQL 16 on, a rollback advances the replication origin, too. So a transaction names
//! the end of the one before it, and an empty transaction names the real end afterwards. A crash
//! between the two would repeat one transaction, which changes no row but looks like a conflict.
//! Transactions with conflicts, with a judge or with a table without a key therefore also store their
//! end in a table.

use std::collections::HashMap;
use std::sync::Arc;

use quorate_core::Lsn;
use quorate_core::region::RegionStage;
use quorate_logical::pgoutput::{Commit, Message};
use quorate_logical::{Connection, Pipeline};
use tokio::time::Instant;

use super::fast::{self, Piece, Statements};
use super::overtake::{Overtaking, Places};
use super::spool::Spool;
use super::steps::{Heartbeat, Relations, Step, parse};
use super::{TURN, wait_for_clock};
use crate::home::{Admin, json};
use crate::limits::{APPLY_SLICE, BATCH_TRANSACTIONS, STREAK_MAX};
use crate::rules::{Version, migration};
use crate::schema::Table;
use crate::{Error, Region};

/// While a copy is due, this region lacks older changes of the peer.
pub(super) const HEARD: &str = "
    UPDATE quorate.progress SET heard = $2, reported = $3, needs = $4, held = $5, drained = $6,
        complete = CASE WHEN EXISTS (SELECT FROM quorate.copy WHERE region = $1) THEN complete ELSE $2 END
    WHERE region = $1";

/// The transaction ID makes PostgreSQL record the progress even if no row changes.
const SETUP: &str =
    "SELECT pg_current_xact_id(), pg_replication_origin_xact_setup($1, quorate.moment($2))";

pub(super) const APPLIED: &str = "UPDATE quorate.progress SET applied = $2 WHERE region = $1";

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
pub(crate) struct Applier<'a> {
    pub(crate) db: Connection,
    pub(super) region: &'a Region,
    pub(super) peer: String,
    rules: KnownRules,
    /// The position in the peer's WAL up to which all changes are applied.
    pub(super) applied: Lsn,
    /// When the peer created the slot to which that position belongs.
    pub(super) slot_made: Option<i64>,
    /// The number of the schema change under which the tables and statements below were made.
    pub(super) changes: u64,
    pub(super) relations: Relations,
    /// The tables by name, for parts.
    pub(super) tables: HashMap<String, Arc<Table>>,
    pub(super) statements: Statements,
    /// The superuser's session that hands schema changes to this one, from the first change on.
    pub(super) admin: Option<Admin>,
    /// The tables whose rows have overtaken a failed schema change.
    pub(super) places: Places,
    /// Set while rows do that.
    pub(super) overtaking: Option<Overtaking<'a>>,
    /// Transactions in the next round trip. Conflicts halve the number.
    window: usize,
    /// Transactions that skip the fast path after the next conflict. Conflicts in a row double it.
    streak: usize,
}

impl<'a> Applier<'a> {
    pub(crate) async fn open(
        region: &'a Region,
        peer: &str,
        rules: KnownRules,
    ) -> Result<Self, Error> {
        let mut this = Self {
            db: region.home.session_with(&format!("quorate_{peer}")).await?,
            region,
            peer: peer.to_owned(),
            rules,
            applied: Lsn(0),
            slot_made: None,
            changes: 0,
            relations: Relations::default(),
            tables: HashMap::new(),
            statements: Statements::default(),
            admin: None,
            places: Places::default(),
            overtaking: None,
            window: BATCH_TRANSACTIONS,
            streak: 1,
        };
        this.look_for_changes().await?;
        let stored = "SELECT applied - '0/0' FROM quorate.progress WHERE region = $1";
        let stored = Lsn(json(&mut this.db, stored, &[Some(peer)]).await?);
        this.applied = this.flush().await?.0.max(stored);
        Ok(this)
    }

    /// Forgets the position if the peer has created a new slot. After `quorate recover`, the peer's
    /// new commits may have smaller positions than its lost ones.
    pub(crate) async fn use_slot(&mut self, made: Option<i64>) -> Result<(), Error> {
        self.slot_made = made;
        let made = made.unwrap_or_default().to_string();
        let values = [Some(self.peer.as_str()), Some(&made)];
        let restart = "
            SELECT pg_replication_origin_session_reset(), pg_replication_origin_advance(origin, '0/0'),
                pg_replication_origin_session_setup(origin)
            FROM quorate.progress, concat('quorate_', region) origin
            WHERE region = $1 AND slot_made IS DISTINCT FROM $2";
        if !self.db.query(restart, &values).await?.is_empty() {
            self.applied = Lsn(0);
            let record = "
                WITH forgotten AS (DELETE FROM quorate.overtaken WHERE region = $1)
                UPDATE quorate.progress SET slot_made = $2, applied = '0/0' WHERE region = $1";
            self.db.query(record, &values).await?;
        }
        self.read_places().await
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
    pub(crate) async fn skip_to(&mut self, end: Lsn) -> Result<(), Error> {
        if self.overtaking.is_some() {
            return Ok(());
        }
        let end = self.applied.max(end);
        let sql = "SELECT pg_current_xact_id(), pg_replication_origin_xact_setup($1, now())";
        self.db.query(sql, &[Some(&end.to_string())]).await?;
        self.applied = end;
        Ok(())
    }

    /// Applies the first transactions, for about [`APPLY_SLICE`]. Returns their number. A joining region
    /// records no conflicts: it has no changes of its own, and its copies overtake the streams.
    pub(super) async fn apply(&mut self, all: &mut [Transaction]) -> Result<usize, Error> {
        let is_joining = self.region.own().stage == RegionStage::Joining;
        let newest = all.iter().map(|one| one.commit.at).max().unwrap_or_default();
        wait_for_clock(&mut self.db, newest).await?;
        if self.overtaking.is_some() {
            return Box::pin(self.overtake(all)).await;
        }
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
                let begun = Instant::now();
                next += 1;
                if let Some(obstacle) = self.apply_patiently(one, is_joining).await? {
                    Box::pin(self.begin_overtaking(one, obstacle, begun)).await?;
                    return Ok(next);
                }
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
    pub(super) async fn take_turn(&mut self) -> Result<(), Error> {
        self.lock_turn("pg_advisory_lock").await
    }

    pub(super) async fn end_turn(&mut self) -> Result<(), Error> {
        self.unlock_turn("pg_advisory_unlock").await
    }

    /// Another applier runs schema changes only while it has the turn.
    async fn lock_turn(&mut self, function: &str) -> Result<(), Error> {
        let sql = format!("SELECT set_config('lock_timeout', '0', true), {function}({TURN})");
        self.db.query(&sql, &[]).await?;
        self.look_for_changes().await.map(drop)
    }

    async fn unlock_turn(&mut self, function: &str) -> Result<(), Error> {
        Ok(self.db.query(&format!("SELECT {function}({TURN})"), &[]).await.map(drop)?)
    }

    /// Applies the first transactions in one round trip, as long as they meet no conflict. Returns
    /// their number.
    async fn apply_fast(&mut self, all: &[Transaction]) -> Result<usize, Error> {
        let (mut pipeline, mut ends, mut before) = (Pipeline::default(), Vec::new(), self.applied);
        self.statements.begin();
        let (setup, chain) =
            (self.db.prepare(SETUP).await?, self.db.prepare("COMMIT AND CHAIN").await?);
        pipeline.push(self.db.prepare("BEGIN").await?, []);
        for one in all {
            let Some((piece, heartbeat)) = self.plain(one)? else { break };
            let at = one.commit.at.to_string();
            pipeline.push(setup, [Some(&*before.to_string()), Some(&at)]);
            piece.encode(&at, &mut self.db, &mut self.statements, &mut pipeline).await?;
            if let Some(heartbeat) = heartbeat {
                let values = self.heard(&at, heartbeat);
                pipeline.push(self.db.prepare(HEARD).await?, values.iter().map(|v| Some(&**v)));
            }
            if piece.changes().any(|(it, _)| it.rule.judge().is_some() || it.is_keyless()) {
                let end = one.commit.end.to_string();
                pipeline.push(self.db.prepare(APPLIED).await?, [Some(&*self.peer), Some(&end)]);
            }
            pipeline.push(chain, []);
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
    fn plain(
        &self,
        transaction: &Transaction,
    ) -> Result<Option<(Piece, Option<Heartbeat>)>, Error> {
        let Some(messages) = transaction.spool.in_memory() else { return Ok(None) };
        if self.places.reach(transaction.commit.end) {
            return Ok(None);
        }
        let version = self.version(transaction.commit);
        let (mut piece, mut heartbeat) = (Piece::default(), None);
        for data in messages {
            let message = parse(data)?;
            if matches!(message, Message::Relation(_))
                || self.relations.unresolved(&message).is_some()
            {
                return Ok(None);
            }
            for step in self.relations.steps(message, &version)? {
                match step {
                    Step::Change(table, change)
                        if fast::suits(&table)
                            && !table.columns.is_empty()
                            && (!table.is_keyless() || change.old.is_none()) =>
                    {
                        piece.push(&table, change)
                    }
                    Step::Heartbeat(it)
                        if self.check(&it, &version).is_ok()
                            && !migration::must_wait(self.changes, it.needs) =>
                    {
                        heartbeat = Some(it);
                    }
                    _ => return Ok(None),
                }
            }
        }
        Ok(Some((piece, heartbeat)))
    }

    /// The parameters of [`HEARD`].
    pub(super) fn heard(&self, at: &str, heartbeat: Heartbeat) -> [String; 6] {
        let Heartbeat { received, needs, held, drained, .. } = heartbeat;
        let [needs, held, drained] = [needs, held, drained].map(|number| number.to_string());
        [self.peer.clone(), at.to_owned(), received, needs, held, drained]
    }

    pub(super) fn version(&self, commit: Commit) -> Version {
        Version { at: commit.at, region: self.peer.clone() }
    }

    /// Stops at the heartbeat with which the peer begins other rules. Those of whole schemas travel.
    pub(super) fn check(&self, heartbeat: &Heartbeat, version: &Version) -> Result<(), Error> {
        if heartbeat.rules == self.rules.digest || version.at <= self.rules.at || self.changes > 0 {
            return Ok(());
        }
        Err(Error::Refused(format!("{} has changed [regions.tables]", self.peer)))
    }
}
