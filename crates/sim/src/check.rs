//! The checks of every history. They compare events with the tree of all WAL.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::Term;

use crate::fate::Transaction;
use crate::wal::{Point, Tree};
use crate::world::{At, SECOND};

/// The facts that the checks have collected.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    /// The first failed check.
    pub(crate) failure: Option<String>,
    /// For each branch: the end of the WAL that answers to clients depended on.
    survivors: BTreeMap<usize, Point>,
    /// For each branch: the times of acknowledgements, each with the end of the WAL acknowledged by
    /// then.
    acknowledged: BTreeMap<usize, Vec<(At, Point)>>,
    /// The writer of each term, and its WAL when it began to serve.
    opened: BTreeMap<Term, (usize, Point)>,
    /// For each id: the transactions that wrote commit records, and the ends of these.
    commits: BTreeMap<u64, Vec<(Transaction, Point)>>,
    /// Transactions that were reported as aborted.
    denied: BTreeSet<Transaction>,
    /// Whether commits were acknowledged that a failover is allowed to lose.
    lossy: bool,
    /// The latest start of a write that succeeded.
    pub(crate) write_begun: At,
    pub(crate) acks: u64,
    pub(crate) reads: u64,
    pub(crate) unknown: u64,
    /// Writes without an answer whose outcome was reported later.
    pub(crate) reported_committed: u64,
    pub(crate) reported_aborted: u64,
    pub(crate) lost_messages: u64,
    pub(crate) terms: BTreeSet<Term>,
}

impl Checks {
    pub(crate) fn fail(&mut self, now: At, what: &str) {
        if self.failure.is_none() {
            let (seconds, micros) = (now / SECOND, now % SECOND / 1000);
            self.failure = Some(format!("{seconds}.{micros:06}: {what}"));
        }
    }

    /// Checks an acknowledged write.
    pub(crate) fn acknowledged(
        &mut self,
        now: At,
        tree: &Tree,
        term: Term,
        end: Point,
        lossy: bool,
    ) {
        self.acks += 1;
        self.lossy |= lossy;
        if self.lossy {
            return;
        }
        let end = tree.prefix(end, end.depth);
        self.depend(now, tree, term, end, "an acknowledged write");
        let acknowledged = self.acknowledged.entry(tree.branch(end)).or_default();
        let longest = acknowledged.last().map_or(end, |(_, longest)| end.max(*longest));
        acknowledged.push((now, longest));
    }

    /// Checks a read that saw everything up to this end.
    pub(crate) fn shown(
        &mut self,
        now: At,
        tree: &Tree,
        term: Term,
        end: Point,
        begun: At,
        lossy: bool,
    ) {
        self.reads += 1;
        self.lossy |= lossy;
        if self.lossy {
            return;
        }
        let end = tree.prefix(end, end.depth);
        self.depend(now, tree, term, end, "a commit that a client read");
        let stale = self.acknowledged.values().any(|acknowledged| {
            let before = acknowledged.partition_point(|(at, _)| *at < begun);
            before > 0 && !tree.continues(end, acknowledged[before - 1].1)
        });
        if stale {
            self.fail(
                now,
                "a read missed a commit that a writer acknowledged before the read began",
            );
        }
    }

    /// Records the commit record of a transaction.
    pub(crate) fn commits(&mut self, transaction: Transaction, end: Point) {
        self.commits.entry(transaction.id).or_default().push((transaction, end));
    }

    /// The end of the commit record with this id in a server's WAL. Like PostgreSQL, this ignores
    /// which writer assigned the id.
    pub(crate) fn commit_in(&self, tree: &Tree, log: Point, id: u64) -> Option<Point> {
        let mut commits = self.commits.get(&id)?.iter().map(|(_, end)| *end);
        commits.find(|end| tree.continues(log, *end))
    }

    /// Checks a report that a transaction is committed. `term` and `log` are those of the reporting
    /// writer.
    pub(crate) fn confirmed(
        &mut self,
        now: At,
        tree: &Tree,
        transaction: Transaction,
        term: Term,
        log: Point,
        lossy: bool,
    ) {
        let commits = self.commits.get(&transaction.id);
        let own = commits.and_then(|commits| commits.iter().find(|(t, _)| *t == transaction));
        match own {
            Some((_, end)) if tree.continues(log, *end) => {
                let end = *end;
                self.acknowledged(now, tree, term, end, lossy);
            }
            _ => {
                let Transaction { term, id } = transaction;
                let what = format!(
                    "transaction {id} of term {term} is lost, but a writer reported it as committed"
                );
                self.fail(now, &what);
            }
        }
    }

    /// Checks a report that a transaction is aborted. `log` is that of the reporting writer.
    pub(crate) fn denied(
        &mut self,
        now: At,
        tree: &Tree,
        transaction: Transaction,
        log: Point,
        lossy: bool,
    ) {
        self.lossy |= lossy;
        self.denied.insert(transaction);
        if self.is_in(tree, transaction, log) {
            self.denied_wrongly(now, transaction);
        }
    }

    /// Checks that no transaction that was reported as aborted is in this WAL. An answer depends on
    /// it, or a writer begins to serve with it.
    fn still_denied(&mut self, now: At, tree: &Tree, log: Point) {
        let there = self.denied.iter().find(|denied| self.is_in(tree, **denied, log)).copied();
        if let Some(transaction) = there {
            self.denied_wrongly(now, transaction);
        }
    }

    fn denied_wrongly(&mut self, now: At, transaction: Transaction) {
        let Transaction { term, id } = transaction;
        if !self.lossy {
            let what = "is committed, but a writer reported it as aborted";
            self.fail(now, &format!("transaction {id} of term {term} {what}"));
        }
    }

    fn is_in(&self, tree: &Tree, transaction: Transaction, log: Point) -> bool {
        let commits = self.commits.get(&transaction.id).into_iter().flatten();
        commits.filter(|(t, _)| *t == transaction).any(|(_, end)| tree.continues(log, *end))
    }

    /// Records that an answer depends on this WAL. Every later writer must have it.
    fn depend(&mut self, now: At, tree: &Tree, term: Term, end: Point, what: &str) {
        self.still_denied(now, tree, end);
        let longest = self.survivors.entry(tree.branch(end)).or_insert(end);
        *longest = (*longest).max(end);
        let later =
            self.opened.range(term.next()..).find(|(_, (_, log))| !tree.continues(*log, end));
        if let Some((later, (node, _))) = later {
            let node = node + 1;
            let text = format!(
                "{what} of term {term} is not in the WAL of n{node}, which writes in term {later}"
            );
            self.fail(now, &text);
        }
    }

    /// Checks a node that begins to serve clients as the writer of a term. `answers` is whether it
    /// has a lease.
    pub(crate) fn opened(
        &mut self,
        now: At,
        tree: &Tree,
        (node, term): (usize, Term),
        log: Point,
        answers: bool,
        lossy: bool,
    ) {
        self.lossy |= lossy;
        self.terms.insert(term);
        match self.opened.insert(term, (node, log)) {
            Some((other, _)) if other != node => {
                self.fail(now, &format!("two nodes serve as writers of term {term}"));
            }
            Some(_) | None => {}
        }
        if self.lossy {
            return;
        }
        // A node that was cut off may learn that it is the writer after a later term has begun. It
        // then gets no lease, so it answers no client.
        if !answers && self.opened.range(term.next()..).next().is_some() {
            return;
        }
        self.still_denied(now, tree, log);
        if self.survivors.values().any(|survivor| !tree.continues(log, *survivor)) {
            let text = "serves without a commit that a client has seen";
            self.fail(now, &format!("n{} {text} (term {term})", node + 1));
        }
    }

    /// Records a successful write by its start.
    pub(crate) fn wrote(&mut self, begun: At) {
        self.write_begun = self.write_begun.max(begun);
    }
}
