//! Random histories for each rule. [`World::play`] checks the invariants.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use quorate_core::region::Merge;

use crate::region::{Edit, KEYS, NAMES, Rule, row};
use crate::world::{Event, World};

/// A multiple of 3, 4 and 5, so that all regions are equally likely.
const REGIONS: usize = 60;

/// Few keys and few values make conflicts and equal rows frequent.
fn edit(keys: usize) -> impl Strategy<Value = Edit> {
    (0..7u8, 0..keys, 0..4u8, 0..4u8, 0..REGIONS).prop_map(|(kind, key, a, b, to)| match kind {
        0 => Edit::Delete(key),
        1 | 2 => Edit::Transfer(key, to),
        _ => Edit::Put(key, a, b),
    })
}

/// Histories over this many keys. With `removes`, most of them remove a region.
fn history(keys: usize, removes: bool) -> impl Strategy<Value = Vec<Event>> {
    let choices = (0..100u8, 0..REGIONS, 0..REGIONS, 0..REGIONS, vec(edit(keys), 1..4));
    let event = choices.prop_map(move |(kind, at, peer, other, edits)| match kind {
        0..3 => Event::Repeat(at, peer),
        3..5 => Event::LoseStream(at, peer),
        5..20 => Event::Copy(at, peer),
        20..24 => Event::Clock(at, [-2, -1, 1, 1, 2, 3][other % 6]),
        24..26 => Event::Settle(at),
        26..29 => Event::Judge,
        29..31 => Event::Resolve(other % 2 == 0),
        31 => Event::Join,
        32..36 if removes => Event::Remove { at, lost: peer, heir: other },
        36..52 if removes => Event::Hello(at, peer),
        75.. => Event::Write(at, edits),
        _ => Event::Deliver(at, peer),
    });
    vec(event, 0..80)
}

/// Histories in which regions freeze rows, and widen a column one after the other.
fn freezing_and_widening() -> impl Strategy<Value = Vec<Event>> {
    let upkeep = (0..8u8, 0..REGIONS).prop_map(|(kind, at)| match kind {
        0..2 => Event::Drain,
        2..4 => Event::Widen(at),
        _ => Event::Freeze(at),
    });
    let round = (history(3, false), 0..16usize, vec(upkeep, 0..5)).prop_map(
        |(mut events, most, upkeep)| {
            events.truncate(most);
            [events, upkeep].concat()
        },
    );
    vec(round, 0..12).prop_map(|rounds| rounds.concat())
}

/// Region 1 gives key 0 away and is lost, so each peer may or may not have received the transfer.
fn removal_after_a_transfer() -> impl Strategy<Value = Vec<Event>> {
    let events = (0..10u8, 0..REGIONS, 0..REGIONS).prop_map(|(kind, at, peer)| match kind {
        0 => vec![Event::Remove { at, lost: 1, heir: peer }],
        1 => vec![Event::Deliver(at, 1)],
        2..5 => vec![Event::Copy(at, peer); 2 * KEYS],
        _ => vec![Event::Hello(at, peer)],
    });
    (0..REGIONS, vec(events, 0..60)).prop_map(|(owner, events)| {
        let mut all = vec![Event::Write(0, vec![Edit::Transfer(0, 1)])];
        all.extend((0..NAMES.len()).map(|to| Event::Deliver(to, 0)));
        all.push(Event::Write(1, vec![Edit::Transfer(0, owner)]));
        [all, events.concat()].concat()
    })
}

fn judged() -> impl Strategy<Value = Rule> {
    prop::sample::select(vec![Rule::Order, Rule::Function, Rule::Ask])
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1), cases: 300, failure_persistence: None, ..Default::default()
    })]

    #[test]
    fn an_owned_row_has_one_writer(count in 3..=5usize, events in history(KEYS, false)) {
        World::play(Rule::Owner, count, &events);
    }

    #[test]
    fn only_the_heir_writes_the_rows_of_a_removed_region(
        count in 3..=5usize,
        before in history(3, false),
        after in history(3, true),
    ) {
        World::play(Rule::Owner, count, &[before, after].concat());
    }

    #[test]
    fn the_heir_waits_for_the_last_transfer(count in 3..=4usize, events in removal_after_a_transfer()) {
        World::play(Rule::Owner, count, &events);
    }

    #[test]
    fn the_latest_change_wins(
        count in 3..=5usize,
        events in any::<bool>().prop_flat_map(|removes| history(2, removes)),
    ) {
        World::play(Rule::Latest, count, &events);
    }

    #[test]
    fn frozen_timestamps_and_differing_types_lose_nothing(
        rule in prop::sample::select(vec![Rule::Latest, Rule::Owner, Rule::Unique(1)]),
        count in 3..=5usize,
        events in freezing_and_widening(),
    ) {
        World::narrow(rule, count).run(&events);
    }

    #[test]
    fn an_order_of_regions_converges(count in 3..=5usize, events in history(2, false)) {
        World::play(Rule::Order, count, &events);
    }

    #[test]
    fn a_function_converges(count in 3..=5usize, events in history(2, false)) {
        World::play(Rule::Function, count, &events);
    }

    #[test]
    fn decisions_of_an_operator_converge(count in 3..=5usize, events in history(2, false)) {
        World::play(Rule::Ask, count, &events);
    }

    #[test]
    fn a_counter_is_the_sum_of_all_additions(count in 3..=5usize, events in history(3, false)) {
        World::play(Rule::Merge(Merge::Counter), count, &events);
    }

    #[test]
    fn a_set_keeps_all_additions(count in 3..=5usize, events in history(3, false)) {
        World::play(Rule::Merge(Merge::Set), count, &events);
    }

    #[test]
    fn an_extreme_covers_all_regions(
        how in prop::sample::select(vec![Merge::Max, Merge::Min]),
        count in 3..=5usize,
        events in history(3, false),
    ) {
        World::play(Rule::Merge(how), count, &events);
    }

    #[test]
    fn merged_columns_converge_after_a_removal(
        how in prop::sample::select(vec![Merge::Counter, Merge::Set, Merge::Max]),
        count in 3..=5usize,
        events in history(2, true),
    ) {
        World::play(Rule::Merge(how), count, &events);
    }

    #[test]
    fn the_smaller_key_keeps_a_unique_value(count in 3..=5usize, events in history(KEYS, false)) {
        World::play(Rule::Unique(1), count, &events);
    }

    #[test]
    fn smaller_keys_keep_two_unique_values(count in 3..=5usize, events in history(KEYS, false)) {
        World::play(Rule::Unique(2), count, &events);
    }

    /// Some regions each update one row, before any of them has received another's update.
    #[test]
    fn the_judge_considers_all_concurrent_changes(
        rule in judged(),
        writes in prop::collection::btree_map(0..NAMES.len(), (0..4i64, 1..200u8), 2..=5),
        deliveries in vec((0..REGIONS, 0..REGIONS), 0..20),
    ) {
        let mut events = Vec::new();
        for (&at, &(clock, value)) in &writes {
            events.extend([Event::Clock(at, clock), Event::Write(at, vec![Edit::Put(0, value, 0)])]);
        }
        for (to, from) in deliveries {
            events.extend([Event::Deliver(to, from), Event::Judge]);
        }
        let world = World::play(rule, NAMES.len(), &events);
        let (judge, mut rows) = (&world.regions[0], writes.values().map(|(_, v)| row(v, 0)));
        match rule {
            Rule::Order => prop_assert_eq!(&judge.entries[0].state.row, &rows.next()),
            Rule::Function => prop_assert_eq!(&judge.entries[0].state.row, &rows.max()),
            _ => prop_assert_eq!(judge.verdicts, writes.len() - 1),
        }
    }

    /// A region writes only while it has the newest version, and the streams have any speed.
    /// A row that returns to a former value can mislead the judge, which an example shows.
    #[test]
    fn the_judge_ignores_changes_that_only_arrive_out_of_order(
        rule in judged(),
        count in 3..=5usize,
        events in history(1, false),
    ) {
        let mut world = World::new(rule, count);
        for event in &events {
            let version = |at: usize| &world.regions[at % count].entries[0].state.version;
            match event {
                Event::Write(at, _) if (0..count).any(|peer| version(peer) > version(*at)) => {}
                Event::Write(..) | Event::Deliver(..) | Event::Repeat(..) | Event::Judge => world.step(event),
                _ => {}
            }
        }
        world.finish();
        prop_assert_eq!(world.regions[0].verdicts, 0);
    }
}
