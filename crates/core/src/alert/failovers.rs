//! Failovers for the alert `failover-happened`. Each one has its own alert, so that none is missed.

use crate::authority::Reign;
use crate::human_readable::bytes;
use crate::limits::{FAILOVER_SHOWN_MS, FAILOVERS_TOLD_MAX};
use crate::state::{Event, State, WallMillis};
use crate::{NodeId, Term};

/// A failover. Switchovers and `quorate failover` do not count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Failover {
    /// The new writer's term.
    pub(super) term: Term,
    /// Whether another node is the writer than before.
    pub(super) moved: bool,
    /// The failover and its cause, as one sentence.
    pub(super) sentence: String,
}

/// Failovers of the last minutes, newest first. `at` is this node's wall clock.
pub(super) fn recent(state: &State, at: WallMillis) -> Vec<Failover> {
    let mut found = Vec::new();
    // The event that began the outage, and the grant that ended it.
    let (mut cause, mut granted) = (None::<&Event>, None::<&Event>);
    for event in &state.events {
        match event.kind.as_str() {
            "election" if event.because.rule != "op-failover" => {
                cause.get_or_insert(event);
            }
            "granted" => granted = Some(event),
            "opened" => {
                // The coordinator's clock dates `granted`, and the new writer's `opened`.
                let granted = granted.take().filter(|grant| grant.term == event.term);
                let fresh = granted.filter(|g| at.abs_diff(g.at) < FAILOVER_SHOWN_MS);
                if let Some((cause, _)) = cause.take().zip(fresh) {
                    found.extend(failover(state, event.term, cause));
                }
            }
            _ => {}
        }
    }
    found.reverse();
    found.truncate(FAILOVERS_TOLD_MAX);
    found
}

fn failover(state: &State, term: Term, cause: &Event) -> Option<Failover> {
    let reigns = &state.authority.reigns;
    let place = reigns.iter().position(|reign| reign.term == term)?;
    let Reign { node, lost_bytes, .. } = reigns[place];
    let before: NodeId = reigns[..place].iter().rev().find(|reign| reign.fork.is_some())?.node;
    let why = &cause.because.sentence;
    let mut sentence = match before == node {
        true => format!("{node} writes again after an interruption ({why})"),
        false => format!("{node} took over from {before} ({why})"),
    };
    if lost_bytes > 0 {
        sentence += &format!("; {} of {before}'s WAL are lost", bytes(lost_bytes));
    }
    Some(Failover { term, moved: before != node, sentence })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::report::Position;
    use crate::state::About;
    use crate::{Because, Lsn, TimelineId};

    const AT: WallMillis = 1_800_000_000_000;

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn note(state: &mut State, term: u64, kind: &str, because: Because, at: WallMillis) {
        let seq = state.events.len() as u64 + 1;
        let about =
            (kind == "granted").then_some(About { node: node("n1"), lsn: Lsn(1), lost_bytes: 0 });
        let event = Event { seq, at, term: Term(term), kind: kind.to_owned(), because, about };
        state.events.push_back(event);
    }

    /// Adds a term in which `name` is the writer. `begun` is the event that ended the term before.
    pub(in crate::alert) fn comes_to_write(
        state: &mut State,
        (term, name): (u64, &str),
        begun: Option<(&str, Because)>,
        at: WallMillis,
    ) {
        if let Some((kind, because)) = begun {
            note(state, term, kind, because, at);
        }
        note(state, term, "granted", Because::new("R5", "it has the most advanced WAL"), at);
        note(state, term, "opened", Because::new("R10", "promoted"), at);
        state.authority.reigns.push(Reign {
            term: Term(term),
            node: node(name),
            timeline: TimelineId(term as u32),
            elected_at: Position { wal_term: Term(term - 1), lsn: Lsn(1) },
            fork: Some(Lsn(1)),
            next_xid: None,
            lost_bytes: 0,
            lossy: false,
        });
    }

    fn found(state: &State, at: WallMillis) -> Vec<(u64, bool, String)> {
        recent(state, at).into_iter().map(|f| (f.term.0, f.moved, f.sentence)).collect()
    }

    #[test]
    fn each_failover_is_reported_and_no_switchover() {
        let mut state = State::default();
        comes_to_write(&mut state, (1, "n1"), None, AT);
        assert_eq!(found(&state, AT), [], "the first writer");
        let lost = || Some(("election", Because::new("R1", "n1 resigned: its PostgreSQL ended")));
        comes_to_write(&mut state, (2, "n2"), lost(), AT);
        let planned = Because::new("R1", "n2 resigned: planned switchover");
        comes_to_write(&mut state, (3, "n3"), Some(("hand-over", planned)), AT);
        let asked = Because::new("op-failover", "somebody asked for it");
        comes_to_write(&mut state, (4, "n1"), Some(("election", asked)), AT);
        // A failed election is part of the same failover.
        note(&mut state, 5, "election", Because::new("R1", "n2 and n3 cannot hear n1"), AT);
        note(&mut state, 5, "granted", Because::new("R5", "n2 has the most"), AT);
        let late = Because::new("R1", "n2 did not finish its promotion in 5 s");
        comes_to_write(&mut state, (6, "n3"), Some(("election", late)), AT);
        state.authority.reigns.last_mut().unwrap().lost_bytes = 2048;
        let first = "n2 took over from n1 (n1 resigned: its PostgreSQL ended)".to_owned();
        let second = "n3 took over from n1 (n2 and n3 cannot hear n1); 2.0 kB of n1's WAL are lost";
        assert_eq!(found(&state, AT), [(6, true, second.to_owned()), (2, true, first)]);
        assert_eq!(found(&state, AT + FAILOVER_SHOWN_MS), [], "long ago");
    }

    #[test]
    fn a_writer_that_returns_took_over_from_nobody() {
        let mut state = State::default();
        comes_to_write(&mut state, (1, "n1"), None, AT);
        let because = Because::new("R1", "n1 resigned: its PostgreSQL ended");
        comes_to_write(&mut state, (2, "n1"), Some(("election", because)), AT);
        let sentence = "n1 writes again after an interruption (n1 resigned: its PostgreSQL ended)";
        assert_eq!(found(&state, AT), [(2, false, sentence.to_owned())]);
    }

    #[test]
    fn wrong_clocks_hide_no_failover() {
        let mut state = State::default();
        comes_to_write(&mut state, (1, "n1"), None, AT);
        let because = Because::new("R1", "n1 is lost");
        comes_to_write(&mut state, (2, "n2"), Some(("election", because)), AT);
        // The new writer's clock, which dates its own event, is a day behind.
        state.events.back_mut().unwrap().at = AT - 24 * 60 * 60 * 1000;
        assert_eq!(found(&state, AT).len(), 1);
        assert_eq!(found(&state, AT - 1000).len(), 1, "the coordinator's clock is a second behind");
    }

    #[test]
    fn only_the_newest_failovers_are_reported() {
        let mut state = State::default();
        comes_to_write(&mut state, (1, "n1"), None, AT);
        for term in 2..60 {
            let name = if term % 2 == 0 { "n2" } else { "n1" };
            let because = Because::new("R1", "it is lost");
            comes_to_write(&mut state, (term, name), Some(("election", because)), AT);
        }
        let terms: Vec<u64> = found(&state, AT).into_iter().map(|(term, ..)| term).collect();
        assert_eq!(terms.len(), FAILOVERS_TOLD_MAX);
        assert_eq!(terms[0], 59);
    }
}
