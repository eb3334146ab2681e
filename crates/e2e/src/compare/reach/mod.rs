//! The mode for session state: several clients of one pool reach code in the lived-in database,
//! while DDL changes that code. Each must get the answers of a session of its own.
//!
//! The clients take turns and never wait for each other, so the plain server's answers depend only
//! on the case.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::generator::random_of;
use super::route::Route;
use super::transcript::Exchange;
use super::{Comparison, Failure, Kind, Report, Rig, Violation, shrink};
use case::{Case, Turn};
use stage::Stage;

mod case;
mod stage;
mod states;
mod ways;

/// Errors that no case intends: bad syntax, a missing function or privilege, dblink's failed login.
const MISTAKES: [&str; 5] = ["42601", "42883", "42501", "08001", "2F003"];

/// Creates the mode's database on both servers, unless they have it.
pub(super) fn prepare(rig: &mut Rig) -> Result<()> {
    if !std::mem::replace(&mut rig.is_lived_in, true) {
        Stage::plain(rig).create()?;
        check_ways(&Stage::plain(rig))?;
        Stage::writer(rig)?.create()?;
    }
    Ok(())
}

/// Compares one case, and shrinks it if it differs.
pub(super) fn compare(
    comparison: &Comparison,
    rig: &Rig,
    number: u64,
    report: &mut Report,
) -> Result<Option<Failure>> {
    let mut case = Case::new(&mut random_of(comparison.seed, number), rig.pool_mode);
    if comparison.skipped_words.iter().any(|word| case.mentions(word)) {
        report.skipped += 1;
        return Ok(None);
    }
    let plain = Stage::plain(rig);
    let tested =
        if comparison.bypasses { Stage::writer(rig)? } else { Stage::gateway(rig, &case)? };
    let expected = plain.play(&case, &[])?;
    for exchange in expected.iter().flatten() {
        // The table of a `SECURITY DEFINER` function belongs to that function's owner.
        let may_fail = exchange.to_string().contains("must be owner of table scratch");
        let is_mistake = MISTAKES.contains(&&exchange.answer.code()[..]) && !may_fail;
        ensure!(!is_mistake, "correct the generator: {}  ->  {exchange}", exchange.message);
    }
    let got = tested.play(&case, &expected)?;
    report.messages += got.iter().map(Vec::len).sum::<usize>();
    let found = difference(&case, &expected, &got);
    let Some(mut failure) = found.filter(|it| comparison.reports(it.violation.kind)) else {
        return Ok(None);
    };
    case.turns.truncate(got.len());
    let deadline = Instant::now() + comparison.shrink_time;
    let replay = |case: &Case| {
        ensure!(Instant::now() < deadline, "the time for shrinking is over");
        tested.empty_pools()?;
        let expected = plain.play(case, &[])?;
        Ok(difference(case, &expected, &tested.play(case, &expected)?))
    };
    if matches!(replay(&case), Ok(None)) {
        failure.listing += "it passes with empty pools, so it needs a race or an earlier case\n";
    }
    let fails = |case: &Case| replay(case).ok().flatten().map(|found| failure = found).is_some();
    shrink::shrink(case, Case::smaller, fails);
    tested.empty_pools()?;
    Ok(Some(failure))
}

/// Undoes the DDL of a case that lost its writer.
pub(super) fn restore(comparison: &Comparison, rig: &Rig, number: u64) -> Result<()> {
    let writer = Stage::writer(rig)?;
    let case = Case::new(&mut random_of(comparison.seed, number), rig.pool_mode);
    case.ways.iter().try_for_each(|way| writer.restore(way))
}

/// Lists the turns up to the first answer that differs.
fn difference(case: &Case, plain: &[Vec<Exchange>], gateway: &[Vec<Exchange>]) -> Option<Failure> {
    let mut listing = format!("through {}:\n", case.route);
    for ((turn, expected), got) in case.turns.iter().zip(plain).zip(gateway) {
        listing += &match turn {
            Turn::Send(client, _) => format!("client {client}\n"),
            Turn::Replace(client, _) => format!("a new client {client}\n"),
            Turn::Define(via, sql) => format!("{via:?}: {sql}\n"),
            Turn::Rest(time) => format!("a rest of {time:?}\n"),
        };
        for (expected, got) in expected.iter().zip(got) {
            let message = &expected.message;
            if expected != got {
                listing += &format!("! {message}\n    PostgreSQL: {expected}\n");
                listing += &format!("    gateway:    {got}\n");
                let detail = format!("{got} instead of {expected}");
                let violation = Violation { kind: Kind::DifferentAnswer, detail };
                return Some(Failure { violation, listing });
            }
            listing += &format!("  {message}  ->  {got}\n");
        }
    }
    None
}

/// Fails unless every statement of every way runs its hook on PostgreSQL, and none does once the
/// way is detached. Otherwise cases would pass without testing anything.
fn check_ways(plain: &Stage<'_>) -> Result<()> {
    let hook = states::Body::Plpgsql.hook("RAISE 'reached'");
    for way in ways::WAYS {
        let mut turns = Vec::new();
        let mut expected = Vec::new();
        for (ddl, reaches) in [(&hook[..], true), (way.detach, way.detach.is_empty())] {
            turns.push(Turn::Define(case::Via::PrivateSocket, way.expand(ddl)));
            turns.extend(way.uses.iter().map(|sql| Turn::Send(1, case::query(&way.expand(sql)))));
            expected.resize(expected.len() + way.uses.len(), if reaches { "P0001" } else { "" });
        }
        let case = Case { route: Route::SHORTEST, ways: vec![way], turns };
        for (got, code) in plain.play(&case, &[])?.iter().flatten().zip(expected) {
            ensure!(got.answer.code() == code, "correct {}: {}  ->  {got}", way.name, got.message);
        }
    }
    Ok(())
}
