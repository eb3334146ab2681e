//! The mode without faults: plays a sequence on the plain server and through each route.

use std::time::Instant;

use anyhow::{Context, Result, bail};

use super::client::Client;
use super::difference::{Observation, Record, difference};
use super::judge::judge;
use super::rig::{ADMIN, Rig, rows_of, select_rows};
use super::sequence::Step;
use super::shrink::{shrink, smaller_sequences};
use super::startup::Startup;
use super::transcript::Phase;
use super::violation::Failure;
use super::{Comparison, excuses};
use crate::wire::Session;

/// The second connections, which last for many sequences.
pub(super) struct Observers {
    plain: Session,
    /// In the order of the routes.
    gateways: Vec<Session>,
}

impl Observers {
    pub(super) fn connect(rig: &Rig) -> Result<Self> {
        let gateways = rig.pool_mode.routes().iter().map(|route| rig.gateway(ADMIN, *route));
        Ok(Self { plain: rig.plain(ADMIN)?, gateways: gateways.collect::<Result<_>>()? })
    }
}

/// Compares one sequence, and shrinks it on the first route that differs.
pub(super) fn compare(
    comparison: &Comparison,
    rig: &mut Rig,
    observers: &mut Observers,
    startup: &Startup,
    steps: &[Step],
) -> Result<Option<Failure>> {
    // All routes use the same texts, so that clients meet each other's prepared statements.
    let owner = rig.new_owners(1);
    let mut on_plain = |steps: &[Step]| {
        play(rig, rig.plain_client(startup)?, startup, &mut observers.plain, owner, steps)
    };
    let expected = on_plain(steps)?;
    check_judge(&expected)?;
    // The second connection uses the other gateway and the other level.
    for (route, observer) in rig.pool_mode.routes().iter().zip(observers.gateways.iter_mut().rev())
    {
        let mut on_route = |steps: &[Step]| {
            play(rig, rig.client(*route, startup)?, startup, observer, owner, steps)
        };
        let found = difference(&expected, &on_route(steps)?);
        let Some(mut failure) = found.filter(|it| comparison.reports(it.violation.kind)) else {
            continue;
        };
        let deadline = Instant::now() + comparison.shrink_time;
        let fails = |steps: &Vec<Step>| {
            if Instant::now() >= deadline {
                return false;
            }
            let records = on_plain(steps).ok().zip(on_route(steps).ok());
            let found = records.and_then(|(plain, gateway)| difference(&plain, &gateway));
            let same = found.filter(|it| it.violation.kind == failure.violation.kind);
            same.map(|smaller| failure = smaller).is_some()
        };
        shrink(steps.to_vec(), |steps| smaller_sequences(steps), fails);
        failure.listing = format!("through {route}, with {startup}:\n{}", failure.listing);
        return Ok(Some(failure));
    }
    Ok(None)
}

fn play(
    rig: &Rig,
    session: Session,
    startup: &Startup,
    observer: &mut Session,
    owner: u32,
    steps: &[Step],
) -> Result<Record> {
    let reset = format!(
        "DELETE FROM items WHERE owner = {owner}; DELETE FROM keys WHERE owner = {owner}; \
         SELECT setval('numbers', 1)"
    );
    observer.simple(&reset)?.ok().context("cannot remove the last session's rows")?;
    let mut client = Client::new(session, owner);
    let mut record = Record::default();
    let mut reset_name = excuses::ResetName::new(startup, rig.pool_mode);
    for step in steps {
        let step = &client.adapt(step);
        client.send(step);
        let exchanges = client.receive(step, || Phase::Before);
        let seen = observer.simple(&select_rows("items", owner)).and_then(|answer| answer.ok());
        let seen = seen.context("the second connection cannot read")?;
        let first = record.exchanges.len();
        record.exchanges.extend(exchanges);
        let mut reports = client.reports();
        reset_name.mask(&mut record.exchanges, first, &mut reports);
        record.observations.push(Observation {
            exchanges: record.exchanges.len() - first,
            ids: rows_of(&seen).into_iter().map(|(_, id)| id).collect(),
            reports,
        });
        if !client.is_connected() {
            break;
        }
    }
    excuses::mask(&mut record.exchanges, rig.pool_mode);
    Ok(record)
}

/// PostgreSQL's own answers are true, so each sequence also tests the judge of the other mode.
fn check_judge(plain: &Record) -> Result<()> {
    let ids = plain.observations.last().map_or(&[][..], |last| &last.ids);
    if let Some(violation) = judge(&plain.exchanges, ids, &[]).first() {
        let lines: Vec<_> =
            plain.exchanges.iter().map(|it| format!("  {}  ->  {it}", it.message)).collect();
        bail!(
            "the judge rejects PostgreSQL's own answers, so correct judge.rs: {}\n{}",
            violation.detail,
            lines.join("\n")
        );
    }
    Ok(())
}
