//! The health table, behind a lock, for the heartbeat threads.
//!
//! They get their answers from memory, and never wait for a disk or the async runtime. The rules of
//! the table are in [`quorate_core::health`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use quorate_core::authority::Authority;
use quorate_core::authority::lease::Voters;
use quorate_core::coordinator::Peer;
use quorate_core::health::{Beat, BeatAnswer, Effect, GateWord, Table};
use quorate_core::invariant::{Breach, Watch};
use quorate_core::status::NodeStatus;
use quorate_core::symptoms::Symptoms;
use quorate_core::{Lsn, Moment, NodeId, Term};
use quorate_link::Pulse;
use quorate_replication::{Gate, Verdict};
use tokio::sync::{Notify, watch};

use crate::shared::idle::Idle;

/// The health table of a node.
pub struct Health {
    me: NodeId,
    clock: fn() -> Moment,
    gate: Arc<Gate>,
    table: Mutex<Table>,
    /// Never locked while `table` is.
    watch: Mutex<Watch>,
    /// Wakes the coordinator when something changed that a decision may depend on.
    pub changed: Notify,
    /// Counts these changes, for all other tasks.
    pub news: watch::Sender<u64>,
    /// Whether the reports show an idle cluster.
    pub idle: Idle,
}

impl Health {
    /// An empty table. `promised` is the term that this node has promised: it grants no lease of a
    /// lower one. Lease renewals go straight to `gate`.
    pub fn new(me: NodeId, promised: Term, clock: fn() -> Moment, gate: Arc<Gate>) -> Arc<Self> {
        Arc::new(Self {
            me,
            clock,
            gate,
            table: Mutex::new(Table::new(me, promised, clock())),
            watch: Mutex::default(),
            changed: Notify::new(),
            news: watch::Sender::new(0),
            idle: Idle::default(),
        })
    }

    fn look<T>(&self, look: impl FnOnce(&Table, Moment) -> T) -> T {
        let table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        look(&table, (self.clock)())
    }

    /// Changes the table, and the gate before the table is unlocked. No heartbeat therefore reports
    /// a later term while this node's gate is still open.
    fn change<T>(&self, change: impl FnOnce(&mut Table, Moment) -> (T, Effect)) -> (T, bool) {
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        let (value, effect) = change(&mut table, (self.clock)());
        self.update_gate(effect.gate);
        drop(table);
        if effect.news {
            self.idle.interrupt();
            self.changed.notify_one();
            self.news.send_modify(|n| *n += 1);
        }
        (value, effect.news)
    }

    fn update_gate(&self, change: GateWord) {
        match change {
            GateWord::Keep => {}
            GateWord::Close => self.gate.close(),
            GateWord::Renew(term, until) => {
                self.gate.renew(term, until);
            }
        }
    }

    /// Sets the replicated facts that heartbeats depend on; see [`Table::set_cluster`].
    pub fn set_cluster(
        &self,
        term: Term,
        voters: Voters,
        members: &BTreeSet<NodeId>,
        promised: bool,
    ) {
        self.change(|t, _| ((), t.set_cluster(term, voters, members, promised)));
    }

    /// Whether leases are asked for in this term.
    pub fn asks(&self, term: Term) -> bool {
        self.look(|t, _| t.asks(term))
    }

    /// Sets `strict_reads`. Unless it is true, a refused connection ends the lease of the node
    /// behind it.
    pub fn set_strict(&self, strict: bool) {
        self.table.lock().unwrap_or_else(PoisonError::into_inner).set_strict(strict);
    }

    /// Sets `suspect_after_ms`; see [`Table::set_suspect_after`].
    pub fn set_suspect_after(&self, suspect_after: std::time::Duration) {
        self.table.lock().unwrap_or_else(PoisonError::into_inner).set_suspect_after(suspect_after);
    }

    /// Asks for leases in this term from now on, `None` for no leases.
    pub fn ask(&self, term: Option<Term>) {
        self.change(|t, now| ((), t.ask(term, now)));
    }

    /// Sets the status that this node reports; each heartbeat adds its own details. Returns whether
    /// others should receive it at once.
    pub fn set_status(&self, status: NodeStatus) -> bool {
        self.idle.observe(&status);
        self.change(|t, now| ((), t.set_status(status, now))).1
    }

    /// Sets the symptoms that this node reports.
    pub(crate) fn set_symptoms(&self, symptoms: Symptoms) {
        self.table.lock().unwrap_or_else(PoisonError::into_inner).set_symptoms(symptoms);
    }

    /// Looks for what no report announces: a silent peer, and a stall of this node's loop.
    pub(crate) fn check_idle(&self) {
        if let Some(beat) = self.look(Table::beat) {
            self.idle.observe(&beat.status);
            self.idle.check((self.clock)());
        }
    }

    /// This node's symptoms.
    pub fn symptoms(&self) -> Symptoms {
        self.look(|t, _| t.symptoms().clone())
    }

    /// The last heartbeat time and status of every member, this node included.
    pub fn peers(&self) -> BTreeMap<NodeId, Peer> {
        self.look(Table::peers)
    }

    /// The time since a node was last heard; see [`Table::silence_of`].
    pub fn silence_of(&self, node: NodeId) -> Option<std::time::Duration> {
        self.look(|t, now| t.silence_of(node, now))
    }

    /// Where a node's WAL ended while it was the writer; see [`Table::log_end`].
    pub fn log_end(&self, of: NodeId) -> Option<(Term, Lsn, Moment)> {
        self.look(|t, _| t.log_end(of))
    }

    /// The last status that a node reported, this node included.
    pub fn status_of(&self, node: NodeId) -> Option<NodeStatus> {
        self.look(|t, now| match node == self.me {
            true => t.beat(now).map(|beat| beat.status),
            false => t.status_of(node).cloned(),
        })
    }

    /// Whether every lease of a term below `term` is surely over.
    pub fn lease_clear(&self, term: Term) -> bool {
        self.look(|t, now| t.lease_clear(term, now))
    }

    /// When the lease ends that this node has as the writer.
    pub fn lease_until(&self) -> Option<Moment> {
        self.look(Table::lease_until)
    }

    /// Checks the reports of all nodes against the safety rules.
    pub(crate) fn check_invariants(&self, authority: &Authority) {
        let peers = self.peers();
        let mut watch = self.watch.lock().unwrap_or_else(PoisonError::into_inner);
        log_breach(watch.record(authority));
        for status in peers.values().filter_map(|p| p.status.as_ref()) {
            log_breach(watch.hear(status, authority));
        }
    }

    /// Checks a report that has just arrived, before it can close this node's gate.
    fn check_report(&self, status: &NodeStatus) {
        let Some(term) = self.gate.term() else { return };
        if self.gate.check(term, (self.clock)()) == Verdict::Pass {
            let mut watch = self.watch.lock().unwrap_or_else(PoisonError::into_inner);
            log_breach(watch.meet(status, self.me, term));
        }
    }

    /// The violations of safety rules that this node has seen.
    pub fn breaches(&self) -> Vec<Breach> {
        self.watch.lock().unwrap_or_else(PoisonError::into_inner).breaches()
    }

    /// Passes the end of the lease to the gate, which needs it after it was opened.
    pub fn renew_gate(&self) {
        self.change(|t, now| ((), Effect { gate: t.renewal(now), news: false }));
    }
}

fn log_breach(breach: Option<&Breach>) {
    if let Some(breach) = breach {
        let rule = breach.invariant.sentence();
        tracing::error!(
            times = breach.times,
            "safety rule violated ({rule}): {}; follow `quorate alerts runbook two-writers`",
            breach.seen
        );
    }
}

impl Pulse for Health {
    fn beat(&self, _to: NodeId) -> Vec<u8> {
        let beat = self.look(Table::beat);
        beat.and_then(|b| serde_json::to_vec(&b).ok()).unwrap_or_default()
    }

    fn heard(&self, from: NodeId, beat: &[u8]) -> Vec<u8> {
        let beat: Option<Beat> = serde_json::from_slice(beat).ok();
        if let Some(beat) = &beat {
            self.check_report(&beat.status);
            self.idle.observe(&beat.status);
        }
        let (answer, _) = self.change(|t, now| t.heard(from, beat, now));
        serde_json::to_vec(&answer).unwrap_or_default()
    }

    fn answered(&self, by: NodeId, sent_at: Moment, answer: &[u8]) {
        let answer: Option<BeatAnswer> = serde_json::from_slice(answer).ok();
        self.change(|t, now| ((), t.answered(by, sent_at, answer, now)));
    }

    fn refused(&self, by: NodeId) {
        self.change(|t, _| ((), t.refused(by)));
    }

    fn interval(&self) -> Option<std::time::Duration> {
        Some(self.look(|t, _| t.heartbeat_every()))
    }

    fn patience(&self) -> std::time::Duration {
        self.look(|t, _| t.symptoms().patience())
    }

    fn is_idle(&self) -> bool {
        self.idle.is_idle()
    }

    fn filler(&self) -> Option<u8> {
        Some(b' ')
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::invariant::Invariant;
    use quorate_core::status::WriterStatus;

    use super::*;

    #[test]
    fn a_report_of_a_new_writer_finds_an_old_writers_open_gate() {
        let node = |name| NodeId::new(name).unwrap();
        let writer = WriterStatus { term: Term(5), serving: true, ..WriterStatus::default() };
        let status = NodeStatus { writer: Some(writer), ..NodeStatus::new(node("b")) };
        let beat =
            Beat { status, lease: Some(Term(5)), lease_ms: None, voters: Default::default() };
        let beat = serde_json::to_vec(&beat).unwrap();
        for (lease, breaks) in [(100, false), (101, true)] {
            let gate = Arc::new(Gate::new());
            let health = Health::new(node("a"), Term(4), || Moment(100), Arc::clone(&gate));
            gate.open(Term(4));
            gate.renew(Term(4), Moment(lease));
            health.heard(node("b"), &beat);
            let seen: Vec<_> = health.breaches().iter().map(|b| b.invariant).collect();
            assert_eq!(seen == [Invariant::OldWriterSilent], breaks, "{seen:?}");
        }
    }
}
