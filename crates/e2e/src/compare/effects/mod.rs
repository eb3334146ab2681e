//! The mode for what an answer does not show: how often a statement ran, which settings it had, and
//! how many pages it read. Several clients of one pool log in with parameters, reset their
//! settings, and cancel statements.
//!
//! The clients take turns and never wait for each other, so the plain server's outcomes depend only
//! on the case.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::generator::random_of;
use super::{Comparison, Failure, Report, Rig, shrink};
use case::Case;
use stage::Stage;
use verdict::{Outcome, difference};

mod case;
mod stage;
mod statements;
mod verdict;

/// Creates the mode's database on both servers, unless they have it.
pub(super) fn prepare(rig: &mut Rig) -> Result<()> {
    if !std::mem::replace(&mut rig.has_effects, true) {
        Stage::plain(rig).create()?;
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
    let plain = Stage::plain(rig);
    let tested =
        if comparison.bypasses { Stage::writer(rig)? } else { Stage::gateway(rig, case.route)? };
    let expected = plain.play(&case, &[])?;
    check_generator(&expected)?;
    let got = tested.play(&case, &expected)?;
    got.iter().flat_map(|outcome| &outcome.exchanges).for_each(|exchange| report.count(exchange));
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
    let fails = |case: &Case| {
        let found = replay(case).ok().flatten();
        let same = found.filter(|it| it.violation.kind == failure.violation.kind);
        same.map(|smaller| failure = smaller).is_some()
    };
    shrink::shrink(case, Case::smaller, fails);
    Ok(Some(failure))
}

/// A statement with a wrong name or a missing privilege would fail on both sides, and test nothing.
fn check_generator(plain: &[Outcome]) -> Result<()> {
    for exchange in plain.iter().flat_map(|outcome| &outcome.exchanges) {
        let (code, message) = exchange.answer.error().unwrap_or_default();
        let is_mistake = code.starts_with("42") && message != "rejected";
        ensure!(!is_mistake, "correct the generator: {}  ->  {exchange}", exchange.message);
    }
    Ok(())
}
