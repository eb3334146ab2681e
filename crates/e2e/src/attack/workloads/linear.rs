//! Registers that all clients write, read and swap at `strong` or `fresh`, also in blocks. Clients move on to new keys after a
//! while, so that each key's history stays short enough for the check.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use anyhow::{Context, Result};
use quorate_history::linear::Action;
use quorate_history::{Outcome, Recorded};

use super::Workload;
use crate::attack::client::{Client, number};
use crate::attack::recorder::{Pulse, Recorder, Span};

const KEYS: i64 = 5000;
/// Operations until the clients move on to the next two keys.
const TURN: i64 = 150;

pub(super) struct Linear {
    table: String,
    level: &'static str,
    next: AtomicI64,
    reads: AtomicU64,
    reads_on_replicas: AtomicU64,
    recorder: Recorder<Action>,
}

impl Linear {
    pub(super) fn new(round: usize, level: &'static str) -> Self {
        Self {
            table: format!("public.linear_{level}_{round}"),
            level,
            reads: AtomicU64::new(0),
            reads_on_replicas: AtomicU64::new(0),
            next: AtomicI64::new(1),
            recorder: Recorder::new(|action| !matches!(action, Action::Read { .. })),
        }
    }

    fn read(&self, client: &mut Client, key: i64) -> Result<i64, String> {
        // Left to itself, a writer with so little to do would answer most reads.
        let from = if client.random.below(8) == 0 { "writer" } else { "replica" };
        self.read_with(client, key, &format!("/* quorate: {}, {from} */", self.level))
    }

    fn read_with(&self, client: &mut Client, key: i64, comment: &str) -> Result<i64, String> {
        let table = &self.table;
        let sql = format!("{comment} SELECT v, standby FROM {table}, public.place WHERE k = {key}");
        let answer = client.ask(&sql).answer()?;
        let by_replica = answer.rows().first().is_some_and(|row| row[1].as_deref() == Some("t"));
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.reads_on_replicas.fetch_add(by_replica.into(), Ordering::Relaxed);
        Ok(number(&answer.value()))
    }

    /// Reads twice in a block, and may then swap. Under `READ COMMITTED`, each statement is an
    /// operation of its own, and the swap lasts until the commit.
    fn act_in_block(&self, client: &mut Client, key: i64, to: i64) {
        let mut swap = None;
        let ended = client.block("BEGIN", |client| {
            let mut from = 0;
            for _ in 0..2 {
                let span = Span::begin(client);
                from = self.read_with(client, key, "")?;
                let action = Action::Read { key, value: from };
                self.recorder.note(client, span, action, Outcome::Ok, String::new());
            }
            if client.random.below(2) == 0 {
                let span = Span::begin(client);
                let sql =
                    format!("UPDATE {} SET v = {to} WHERE k = {key} AND v = {from}", self.table);
                let has_matched = client.ask(&sql).answer()?.tags() == ["UPDATE 1"];
                swap = has_matched.then_some((span, Action::Swap { key, from, to }));
            }
            Ok(())
        });
        if let Some((span, action)) = swap {
            self.recorder.note(client, span, action, ended.outcome, ended.note);
        }
    }
}

impl Workload for Linear {
    fn tables(&self) -> Vec<String> {
        let table = &self.table;
        vec![
            format!("CREATE TABLE IF NOT EXISTS {table} (k bigint PRIMARY KEY, v bigint NOT NULL)"),
            format!(
                "INSERT INTO {table} SELECT i, 0 FROM generate_series(0, {}) i
                 ON CONFLICT DO NOTHING",
                KEYS - 1
            ),
        ]
    }

    fn greeting(&self) -> Vec<String> {
        let level = format!("SET quorate.consistency = '{}'", self.level);
        // A comment would send a block to the writer.
        let from = (self.level == "fresh").then(|| "SET quorate.read_from = 'replica'".to_owned());
        [level].into_iter().chain(from).collect()
    }

    fn clients(&self) -> usize {
        4
    }

    fn act(&self, client: &mut Client) {
        let value = self.next.fetch_add(1, Ordering::Relaxed);
        let key = (value / TURN * 2 + client.random.below(2) as i64) % KEYS;
        let table = &self.table;
        let choice = client.random.below(5);
        if choice == 4 {
            return self.act_in_block(client, key, value);
        }
        let span = Span::begin(client);
        if choice < 2 {
            if let Ok(value) = self.read(client, key) {
                let action = Action::Read { key, value };
                self.recorder.note(client, span, action, Outcome::Ok, String::new());
            }
            return;
        }
        if choice == 2 {
            let sql = format!("UPDATE {table} SET v = {value} WHERE k = {key}");
            let (outcome, note) = client.ask(&sql).outcome("UPDATE 1");
            let action = Action::Write { key, value };
            return self.recorder.note(client, span, action, outcome, note);
        }
        // The swap depends on this read, which is an operation of its own.
        let Ok(from) = self.read(client, key) else { return };
        let action = Action::Read { key, value: from };
        self.recorder.note(client, span, action, Outcome::Ok, String::new());
        let span = Span::begin(client);
        let sql = format!("UPDATE {table} SET v = {value} WHERE k = {key} AND v = {from}");
        let (outcome, note) = client.ask(&sql).outcome("UPDATE 1");
        self.recorder.note(client, span, Action::Swap { key, from, to: value }, outcome, note);
    }

    fn finish(&self, client: &mut Client) -> Result<Recorded> {
        let used = self.next.load(Ordering::Relaxed) / TURN * 2 + 1;
        for key in 0..=used.min(KEYS - 1) {
            let span = Span::begin(client);
            let rows = client.insist(&format!("SELECT v FROM {} WHERE k = {key}", self.table))?;
            let value = rows.first().and_then(|row| row.first()).context("a key is gone")?;
            let action = Action::Read { key, value: number(value) };
            self.recorder.note(client, span, action, Outcome::Ok, String::new());
        }
        Ok(Recorded::Linear(self.recorder.take()))
    }

    fn reads_on_replicas(&self) -> Option<(u64, u64)> {
        Some((self.reads_on_replicas.load(Ordering::Relaxed), self.reads.load(Ordering::Relaxed)))
    }

    fn pulse(&self) -> Pulse {
        self.recorder.pulse()
    }
}
