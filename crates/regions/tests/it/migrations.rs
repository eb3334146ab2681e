//! Random histories with schema changes, and the removal of each protection.

use std::panic::catch_unwind;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use crate::migrating::{Ddl, Event, Guard, World};

const HISTORIES: usize = 400;
/// A multiple of 3 and 4, so that all regions are equally likely.
const REGIONS: usize = 12;

fn event() -> impl Strategy<Value = Vec<Event>> {
    (0..200u8, 0..REGIONS, 0..REGIONS, 0..3u8, 0..5u64).prop_map(|(kind, at, peer, key, value)| {
        match kind {
            0..6 => vec![Event::Run(Ddl::Hold)],
            6..9 => vec![Event::Run(Ddl::ToggleColumn)],
            9..15 => vec![Event::Run(Ddl::ChangeType)],
            15..21 => vec![Event::Run(Ddl::ToggleCheck)],
            21..24 => vec![Event::Run(Ddl::Truncate)],
            24 => vec![Event::Run(Ddl::Move(at))],
            25..27 => vec![Event::Expire],
            27..30 => vec![Event::LoseStream(at, peer)],
            30..45 => vec![Event::Repair(at, peer)],
            45..70 => vec![Event::Write(at, key, Some(value))],
            70..76 => vec![Event::Write(at, key, None)],
            76..110 => vec![Event::Step(at)],
            // All regions make progress for a while, but one stream stands still.
            110..120 => {
                let runs = |to: usize, from: usize| (to, from) != (at % 3, peer % 3);
                let receive = |to| {
                    (0..64).filter(move |n| runs(to, n % 3)).map(move |n| Event::Deliver(to, n % 3))
                };
                let round = (0..4).flat_map(|to| receive(to).chain([Event::Step(to)]));
                round.collect::<Vec<_>>().repeat(value as usize + 1)
            }
            _ => vec![Event::Deliver(at, peer); 1 << (value + 1)],
        }
    })
}

/// The same histories in each run, each with its number of regions.
fn histories() -> impl Iterator<Item = (usize, Vec<Event>)> {
    let mut runner = TestRunner::new(Config { rng_seed: RngSeed::Fixed(1), ..Config::default() });
    let history = (
        prop::sample::select(vec![3, 3, 4]),
        vec(event(), 0..400).prop_map(|events| events.concat()),
    );
    std::iter::repeat_with(move || {
        history.new_tree(&mut runner).expect("no filter rejects it").current()
    })
    .take(HISTORIES)
}

#[test]
fn regions_end_as_one_database_would() {
    let played = histories().map(|(count, events)| World::play(count, None, &events).breaking);
    let with_quiet = played.filter(|breaking| *breaking > 0).count();
    assert!(with_quiet > HISTORIES / 5, "only {with_quiet} histories have run a migration");
}

#[test]
fn each_protection_is_needed() {
    for guard in [
        Guard::Quiet,
        Guard::Drained,
        Guard::Marks,
        Guard::EqualSchemas,
        Guard::EmptyingAfterGap,
        Guard::CompleteRows,
    ] {
        let fails = |(count, events): (usize, Vec<Event>)| {
            catch_unwind(|| World::play(count, Some(guard), &events)).is_err()
        };
        assert!(histories().any(fails), "no history needs {guard:?}");
    }
}
