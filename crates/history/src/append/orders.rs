//! Infers the order of each list's elements, and finds the anomalies that single transactions show.

use std::collections::{BTreeMap, BTreeSet};

use super::{Action, Isolation, Step, describe, quoted};
use crate::operation::{History, Outcome};
use crate::report::{Anomaly, Report};

/// The transaction that appended an element.
#[derive(Debug, Clone, Copy)]
pub(super) struct Write {
    pub(super) by: usize,
    /// Whether it is the transaction's last append to this key.
    last: bool,
}

/// A list that a transaction read, without the transaction's own appends.
#[derive(Debug, Clone, Copy)]
pub(super) struct Seen<'a> {
    pub(super) by: usize,
    pub(super) key: i64,
    pub(super) list: &'a [i64],
}

/// The lists of a history.
#[derive(Debug)]
pub(super) struct Orders<'a> {
    history: &'a History<Action>,
    pub(super) writes: BTreeMap<(i64, i64), Write>,
    /// The longest list that was read of each key, with its elements in order.
    pub(super) order: BTreeMap<i64, &'a [i64]>,
    pub(super) seen: Vec<Seen<'a>>,
    /// Transactions with an unknown outcome whose writes were read.
    pub(super) surfaced: BTreeSet<usize>,
}

impl<'a> Orders<'a> {
    pub(super) fn infer(
        history: &'a History<Action>,
        isolation: Isolation,
        report: &mut Report,
    ) -> Self {
        let mut orders = Self {
            history,
            writes: BTreeMap::new(),
            order: BTreeMap::new(),
            seen: Vec::new(),
            surfaced: BTreeSet::new(),
        };
        orders.note_writes(report);
        for (index, operation) in history.done() {
            orders.note_reads(index, &operation.action, isolation, report);
        }
        orders.note_order(report);
        orders.dirty(report);
        orders
    }

    fn note_writes(&mut self, report: &mut Report) {
        for (by, operation) in self.history.operations.iter().enumerate() {
            let steps = &operation.action.steps;
            for (i, step) in steps.iter().enumerate() {
                let Step::Append(key, element) = *step else { continue };
                let again = |s: &Step| matches!(s, Step::Append(k, _) if *k == key);
                let last = !steps[i + 1..].iter().any(again);
                if self.writes.insert((key, element), Write { by, last }).is_some() {
                    report.inconclusive(format!("clients appended {element} to {key} twice"));
                }
            }
        }
    }

    /// Records a transaction's reads, and checks that they agree with each other.
    fn note_reads(
        &mut self,
        by: usize,
        action: &'a Action,
        isolation: Isolation,
        report: &mut Report,
    ) {
        let mut own: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
        let mut before: BTreeMap<i64, &[i64]> = BTreeMap::new();
        for step in &action.steps {
            match step {
                Step::Append(key, element) => own.entry(*key).or_default().push(*element),
                Step::Read(_, None) => {}
                Step::Read(key, Some(list)) => {
                    let own = own.get(key).map_or(&[][..], |o| o);
                    let Some(others) = list.strip_suffix(own) else {
                        let words = format!(
                            "a transaction appended {}, then read {key} as {}",
                            quoted(own),
                            quoted(list)
                        );
                        report.broken(
                            Anomaly::Internal,
                            vec![by],
                            self.with_transaction(words, by),
                        );
                        continue;
                    };
                    let earlier = before.insert(*key, others);
                    let moved = earlier.is_some_and(|earlier| earlier != others);
                    if moved && isolation != Isolation::ReadCommitted {
                        let words = format!("{key} changed between two reads of one transaction");
                        report.broken(
                            Anomaly::Internal,
                            vec![by],
                            self.with_transaction(words, by),
                        );
                    }
                    self.seen.push(Seen { by, key: *key, list: others });
                    let longest = self.order.entry(*key).or_insert(list);
                    if list.len() > longest.len() {
                        *longest = list;
                    }
                }
            }
        }
    }

    /// Checks that each list read of a key is the beginning of the longest one.
    fn note_order(&mut self, report: &mut Report) {
        for seen in &self.seen {
            let longest = self.order[&seen.key];
            if !longest.starts_with(seen.list) {
                let words = format!(
                    "clients read {} as {} and as {}: no order of its elements explains both",
                    seen.key,
                    quoted(seen.list),
                    quoted(longest)
                );
                report.broken(
                    Anomaly::IncompatibleOrder,
                    vec![seen.by],
                    self.with_transaction(words, seen.by),
                );
            }
        }
        for (key, list) in &self.order {
            let distinct: BTreeSet<_> = list.iter().collect();
            if distinct.len() < list.len() {
                let words = format!("a client read {key} as {}", quoted(list));
                report.broken(Anomaly::Duplicate, Vec::new(), words);
            }
        }
    }

    /// Finds reads of writes that were rolled back, of intermediate writes, and of elements that
    /// nobody wrote.
    fn dirty(&mut self, report: &mut Report) {
        // Each element is reported only once.
        let mut reported = BTreeSet::new();
        for at in 0..self.seen.len() {
            let Seen { by, key, list } = self.seen[at];
            for (place, element) in list.iter().enumerate() {
                let Some(write) = self.writes.get(&(key, *element)).copied() else {
                    if reported.insert((key, *element)) {
                        let words =
                            format!("a client read {element} in {key}, but nobody appended it");
                        report.broken(
                            Anomaly::FromNowhere,
                            vec![by],
                            self.with_transaction(words, by),
                        );
                    }
                    continue;
                };
                let outcome = self.history.operations[write.by].outcome;
                if outcome == Outcome::Unknown {
                    self.surfaced.insert(write.by);
                }
                if outcome == Outcome::Failed && reported.insert((key, *element)) {
                    let words = format!(
                        "T{} rolled back, but a client read its append of {element} to {key}",
                        write.by
                    );
                    report.broken(
                        Anomaly::G1a,
                        vec![write.by, by],
                        self.with_transaction(words, by),
                    );
                }
                if place + 1 == list.len() && !write.last && write.by != by {
                    let words = format!(
                        "a client read {key} ending in {element}, but T{} appended more to {key}",
                        write.by
                    );
                    report.broken(
                        Anomaly::G1b,
                        vec![write.by, by],
                        self.with_transaction(words, by),
                    );
                }
            }
        }
    }

    /// Finds acknowledged appends that the final read misses.
    pub(super) fn lost(&self, report: &mut Report) {
        let finals = self.history.done().filter(|(_, o)| o.action.last);
        let mut held: BTreeMap<i64, BTreeSet<i64>> = BTreeMap::new();
        for (_, operation) in finals {
            for step in &operation.action.steps {
                if let Step::Read(key, Some(list)) = step {
                    held.entry(*key).or_default().extend(list);
                }
            }
        }
        for ((key, element), write) in &self.writes {
            if !self.history.operations[write.by].is_ok() {
                continue;
            }
            match held.get(key) {
                Some(list) if list.contains(element) => {}
                Some(_) => {
                    let words = format!("the append of {element} to {key} is missing at the end");
                    report.broken(
                        Anomaly::Lost,
                        vec![write.by],
                        self.with_transaction(words, write.by),
                    );
                }
                None => report.inconclusive(format!("no client read {key} at the end")),
            }
        }
    }

    /// Finds reads on the writer that miss an append that had ended when their transaction began.
    /// No level permits this, because a statement sees everything committed before it.
    pub(super) fn stale(&self, report: &mut Report) {
        for Seen { by, key, list } in &self.seen {
            let operation = &self.history.operations[*by];
            let order = self.order[key];
            let missed = order.get(list.len()).filter(|_| order.starts_with(list));
            let write = missed.and_then(|element| self.writes.get(&(*key, *element)));
            let Some(write) = write.filter(|_| operation.action.replica.is_none()) else {
                continue;
            };
            let ended = self.history.operations[write.by].ended();
            if ended.is_some_and(|end| end < operation.invoked) && write.by != *by {
                let words = format!(
                    "a client read {key} as {}, without T{}'s earlier append",
                    quoted(list),
                    write.by
                );
                report.broken(
                    Anomaly::StaleRead,
                    vec![write.by, *by],
                    self.with_transaction(words, *by),
                );
            }
        }
    }

    /// Adds the description of the transaction to a text.
    fn with_transaction(&self, words: String, by: usize) -> String {
        format!("{words}\n{}", describe(by, &self.history.operations[by]))
    }
}
