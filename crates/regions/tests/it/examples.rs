//! The shortest histories that go wrong without one of the rules. `World::play` checks all
//! invariants. A comment that begins with "Limit" marks an outcome that the rules cannot avoid.

use quorate_core::region::Merge;
use quorate_regions::rules::merge::{self, Arrival, END, Part};
use quorate_regions::rules::{Row, State, judge};

use crate::region::Edit::{self, Delete, Put, Transfer};
use crate::region::{Kind, NAMES, Region, Rule, Status, row};
use crate::world::Event::{self, Clock, Copy, Deliver, Hello, LoseStream, Remove, Repeat, Write};
use crate::world::{Guard, World};

/// The regions in their order. `A` is the judge.
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

const COUNTER: Rule = Rule::Merge(Merge::Counter);

fn write(at: usize, edit: Edit) -> Event {
    Write(at, vec![edit])
}

/// The visible row of a key, after a history of three regions.
fn outcome(rule: Rule, key: usize, events: &[Event]) -> Option<Row> {
    World::play(rule, 3, events).regions[A].entries[key].visible().cloned()
}

/// The losing rows in the judge's records of one kind and status.
fn losers(world: &World, kind: Kind, status: Status) -> Vec<Row> {
    let records = world.regions[A].conflicts.iter();
    let records = records.filter(|record| record.kind == kind && record.status == status);
    records.filter_map(|record| record.loser.row.clone()).collect()
}

#[test]
fn an_equal_old_row_does_not_let_an_older_change_win() {
    let events = [
        write(B, Put(0, 1, 0)),
        write(B, Put(0, 2, 0)),
        Deliver(A, B),
        Clock(A, 5),
        write(A, Put(0, 1, 0)),
    ];
    assert_eq!(outcome(Rule::Latest, 0, &events), Some(row(1, 0)));
}

#[test]
fn a_delete_follows_the_version_that_has_just_arrived() {
    let events = [write(C, Put(1, 1, 0)), Deliver(A, C), Clock(A, -1), write(A, Delete(1))];
    assert_eq!(outcome(Rule::Latest, 1, &events), None);
}

#[test]
fn a_delete_that_overtakes_its_insert_wins() {
    let events = [write(A, Put(1, 1, 0)), Deliver(B, A), write(B, Delete(1)), Deliver(C, B)];
    assert_eq!(outcome(Rule::Latest, 1, &events), None);
}

#[test]
fn a_copy_keeps_the_insert_that_follows_a_delete_in_one_transaction() {
    let events = [Write(A, vec![Delete(0), Put(0, 1, 3)]), Deliver(B, A), LoseStream(B, A)];
    assert_eq!(outcome(COUNTER, 0, &events), Some(row(1, 2)));
}

#[test]
fn a_copied_delete_ends_only_strictly_older_parts() {
    let world = World::play(COUNTER, 3, &[Write(A, vec![Delete(0), Put(0, 1, 3)])]);
    let mut parts = world.regions[A].entries[0].parts.clone();
    let end = parts.iter().find(|part| part.writer == END).unwrap().clone();
    assert!(!merge::add(&mut parts, end, Arrival::Repair));
    assert_eq!(parts.len(), 2);
}

#[test]
fn a_repeated_transaction_changes_nothing() {
    let edits = vec![Put(0, 1, 3), Delete(0), Put(0, 2, 2)];
    let world = World::play(COUNTER, 3, &[Write(A, edits), Deliver(B, A), Repeat(B, A)]);
    assert_eq!(world.regions[B].entries[0].visible(), Some(&row(2, 1)));
    assert!(world.regions[B].conflicts.is_empty());
}

#[test]
fn an_addition_counts_once_if_a_copy_and_the_stream_bring_it() {
    let events = [LoseStream(B, A), write(A, Put(0, 0, 2)), Copy(B, A), Copy(B, A)];
    assert_eq!(outcome(COUNTER, 0, &events), Some(row(0, 2)));
}

#[test]
fn a_copy_brings_a_total_that_has_fallen() {
    let events = [write(A, Put(0, 0, 1)), Deliver(B, A), write(A, Put(0, 0, 0)), LoseStream(B, A)];
    assert_eq!(outcome(COUNTER, 0, &events), Some(row(0, 0)));
}

#[test]
fn a_delete_ends_older_parts_although_the_row_survives() {
    let events = [
        write(A, Put(2, 0, 3)),
        write(A, Delete(2)),
        Clock(B, 5),
        write(B, Put(2, 0, 2)),
        Deliver(C, B),
    ];
    assert_eq!(outcome(COUNTER, 2, &events), Some(row(0, 1)));
}

#[test]
fn a_delete_without_a_part_ends_older_parts() {
    let world = World::play(COUNTER, 3, &[write(A, Put(1, 0, 3)), write(A, Delete(1))]);
    let (mut region, mut wal) = (Region::new(B, COUNTER), world.regions[A].wal.clone());
    // A delete from before the rule has no part.
    wal[1].changes[0].2.clear();
    for transaction in &wal {
        region.apply(transaction);
    }
    assert_eq!(region.entries[1], world.regions[A].entries[1]);
}

#[test]
fn a_part_that_commits_unseen_during_a_delete_does_not_count() {
    let world = World::play(COUNTER, 3, &[write(A, Put(1, 0, 3)), write(A, Delete(1))]);
    let of_transaction = |at: usize| world.regions[A].wal[at].changes[0].2.clone();
    let parts: Vec<Part> = [of_transaction(0), of_transaction(1)].concat();
    assert_eq!(crate::parts::fold(&parts[..1], Merge::Counter).as_deref(), Some("2"));
    assert_eq!(crate::parts::fold(&parts, Merge::Counter), None);
}

#[test]
fn a_removed_element_stays_removed_if_its_addition_arrives_last() {
    let events = [write(A, Put(0, 0, 2)), Deliver(B, A), write(B, Put(0, 0, 2)), Deliver(C, B)];
    assert_eq!(outcome(Rule::Merge(Merge::Set), 0, &events), Some(row(0, "1")));
}

#[test]
fn an_answer_that_arrives_first_is_no_case_for_the_judge() {
    let events = [write(B, Put(0, 1, 0)), Deliver(C, B), write(C, Put(0, 2, 0)), Deliver(A, C)];
    assert_eq!(outcome(Rule::Order, 0, &events), Some(row(2, 0)));
}

#[test]
fn an_update_that_overtakes_its_insert_is_no_case_for_the_judge() {
    let events = [write(B, Put(1, 1, 0)), Deliver(C, B), write(C, Put(1, 2, 0)), Deliver(A, C)];
    assert_eq!(World::play(Rule::Ask, 3, &events).regions[A].verdicts, 0);
}

#[test]
fn a_key_that_never_had_a_row_loses_no_conflict() {
    assert!(!judge::is_concurrent(&State::default(), []));
}

/// The judge would take a repeated change for a concurrent one.
#[test]
fn a_restart_repeats_no_transaction_of_a_table_with_a_judge() {
    let events = [
        write(B, Put(0, 1, 0)),
        Deliver(A, B),
        Deliver(C, B),
        write(C, Put(0, 2, 0)),
        Deliver(A, C),
        Repeat(A, B),
    ];
    assert_eq!(outcome(Rule::Order, 0, &events), Some(row(2, 0)));
}

#[test]
fn a_restart_records_no_conflict_twice() {
    let events =
        [write(B, Put(0, 1, 0)), Clock(A, 1), write(A, Put(0, 2, 0)), Deliver(A, B), Repeat(A, B)];
    let world = World::play(Rule::Latest, 3, &events);
    assert_eq!(losers(&world, Kind::Streamed, Status::Decided), [row(1, 0)]);
}

#[test]
fn a_rejected_update_that_changes_no_value_is_no_case_for_the_judge() {
    let events = [write(B, Put(0, 0, 1)), Deliver(C, B), write(C, Put(0, 2, 0)), Deliver(A, C)];
    assert_eq!(outcome(Rule::Order, 0, &events), Some(row(2, 0)));
}

/// Limit: the row should stay 2, because `C` has seen both updates. The change of `C` fits the judge's
/// row, so no conflict records that `C` has continued from the last row of `B`.
#[test]
fn a_row_that_returns_to_a_former_value_looks_concurrent() {
    let events = [
        write(B, Put(0, 1, 0)),
        write(B, Put(0, 0, 1)),
        Deliver(C, B),
        Deliver(C, B),
        write(C, Put(0, 2, 0)),
        Deliver(A, C),
    ];
    let world = World::play(Rule::Order, 3, &events);
    assert_eq!(world.regions[A].entries[0].visible(), Some(&row(0, 1)));
    assert_eq!(losers(&world, Kind::Judged, Status::Decided), [row(2, 0)]);
}

#[test]
fn a_verdict_records_the_later_change_that_it_replaces() {
    let events = [
        write(A, Put(0, 1, 0)),
        Clock(B, 1),
        write(B, Put(0, 2, 0)),
        Deliver(A, B),
        Deliver(B, A),
        write(B, Put(0, 3, 0)),
    ];
    let world = World::play(Rule::Order, 3, &events);
    assert_eq!(world.regions[A].entries[0].visible(), Some(&row(1, 0)));
    assert_eq!(losers(&world, Kind::Judged, Status::Decided), [row(3, 0)]);
}

#[test]
fn an_operator_decides_a_conflict_that_a_copy_finds() {
    for (later, current, loser) in [(B, row(2, 0), row(1, 0)), (A, row(1, 0), row(2, 0))] {
        let events =
            [Clock(later, 1), write(A, Put(0, 1, 0)), write(B, Put(0, 2, 0)), LoseStream(A, B)];
        let mut world = World::play(Rule::Order, 3, &events);
        assert_eq!(world.regions[A].entries[0].visible(), Some(&current));
        assert_eq!(losers(&world, Kind::Repaired, Status::Open), std::slice::from_ref(&loser));
        world.step(&Event::Resolve(true));
        world.finish();
        assert_eq!(world.regions[A].entries[0].visible(), Some(&loser));
    }
}

/// Limit: `B` has seen the row of `A`, but a copy has no old rows to prove that.
#[test]
fn a_copy_opens_a_conflict_between_consecutive_changes() {
    let events = [write(A, Put(0, 1, 0)), Deliver(B, A), write(B, Put(0, 2, 0)), LoseStream(A, B)];
    let world = World::play(Rule::Order, 3, &events);
    assert_eq!(world.regions[A].entries[0].visible(), Some(&row(2, 0)));
    assert_eq!(losers(&world, Kind::Repaired, Status::Open), [row(1, 0)]);
}

/// Limit: the row of `B` should win by the order. The judge never receives that row, because `B`
/// replaces it before the copy reads the key. Only the other regions record the conflict.
#[test]
fn the_judge_misses_a_loser_that_is_replaced_before_the_copy() {
    let events = [
        write(B, Put(0, 1, 0)),
        Clock(C, 1),
        write(C, Put(0, 2, 0)),
        LoseStream(A, B),
        Deliver(B, C),
    ];
    let world = World::play(Rule::Order, 3, &events);
    assert_eq!(world.regions[A].entries[0].visible(), Some(&row(2, 0)));
    assert_eq!(losers(&world, Kind::Repaired, Status::Decided), [Rule::Order.first_row()]);
    assert_eq!(world.regions[A].conflicts.len(), 1);
    assert_eq!(world.regions[B].conflicts[0].loser.row, Some(row(1, 0)));
}

#[test]
fn the_smaller_key_is_visible_whichever_insert_arrives_first() {
    let events = [write(A, Put(2, 3, 0)), write(B, Put(1, 3, 0))];
    assert_eq!(outcome(Rule::Unique(1), 1, &events), Some(row(3, 0)));
    assert_eq!(outcome(Rule::Unique(1), 2, &events), None);
}

#[test]
fn a_parked_row_receives_changes_and_returns() {
    let events = [
        write(A, Put(2, 3, 0)),
        write(B, Put(1, 3, 0)),
        Deliver(B, A),
        write(A, Put(2, 3, 1)),
        Deliver(B, A),
        write(B, Delete(1)),
    ];
    assert_eq!(outcome(Rule::Unique(1), 2, &events), Some(row(3, 1)));
}

#[test]
fn the_heir_does_not_write_a_row_that_the_removed_region_has_given_away() {
    let events = [
        write(B, Put(1, 1, 0)),
        Deliver(A, B),
        write(B, Transfer(1, C)),
        Remove { at: A, lost: B, heir: A },
        Hello(A, C),
        Hello(A, C),
        Deliver(C, B),
        Deliver(C, B),
        Hello(C, A),
        Hello(A, C),
        Hello(A, C),
        write(A, Put(1, 2, 0)),
    ];
    assert_eq!(outcome(Rule::Owner, 1, &events), Some(row(1, NAMES[C])));
}

/// Checks the row of key 0 after a history, and that the history breaks an invariant without a guard.
fn needs(guard: Guard, events: &[Event], expected: Option<Row>) {
    let play = |without| {
        let mut world = World::narrow(Rule::Latest, 3);
        world.without = without;
        world.run(events).regions[B].entries[0].visible().cloned()
    };
    assert_eq!(play(None), expected);
    assert!(std::panic::catch_unwind(|| play(Some(guard))).is_err(), "{guard:?} is not needed");
}

#[test]
fn a_frozen_tombstone_still_beats_the_older_row() {
    let events = [write(A, Delete(0)), Event::Freeze(A), LoseStream(A, B), LoseStream(B, A)];
    needs(Guard::SavedTimestamps, &events, None);
}

#[test]
fn a_frozen_update_still_beats_an_older_one() {
    let events = [write(B, Put(0, 0, 0)), Clock(A, 5), write(A, Put(0, 2, 0)), Event::Freeze(A)];
    needs(Guard::SavedTimestamps, &events, Some(row(2, 0)));
}

#[test]
fn a_value_waits_until_the_column_is_wide_enough() {
    let events = [Event::Widen(A), write(A, Put(0, 3, 0)), Deliver(B, A)];
    needs(Guard::EqualTypes, &events, Some(row(3, 0)));
}
