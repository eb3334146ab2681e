//! Prepared inserts outside of blocks: their errors, and their cost.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_e2e::wire::Session;
use quorate_e2e::workload::{Login, TABLE};
use quorate_e2e::{Cluster, process};
use quorate_scenario::random::Random;

use super::{THINK_MS_MAX, Tally};

/// Inserts before a measurement, during which the gateway reads the catalogs.
const WARM_UP: u32 = 500;
/// Measured inserts: enough for about a hundred ticks of the kernel's accounting.
const MEASURED: u32 = 5000;

/// The processor time of one insert, in microseconds.
#[derive(Debug)]
pub(super) struct Cost {
    /// Of the writer's Quorate and PostgreSQL together.
    pub(super) host: f64,
    pub(super) quorate: f64,
}

/// One client without retries. It reconnects after an error, and a failed login counts as one.
pub(super) fn write(gateway: SocketAddr, login: &Login, seed: u64, stop: &AtomicBool) -> Tally {
    let mut random = Random::new(seed);
    let mut tally = Tally::default();
    let mut session = None;
    while !stop.load(Ordering::Relaxed) {
        session = session.or_else(|| connect(gateway, login).ok());
        session.take_if(|session| insert(session).is_err());
        tally.include(Tally { requests: 1, errors: session.is_none().into() });
        std::thread::sleep(Duration::from_millis(random.below(THINK_MS_MAX) as u64));
    }
    tally
}

/// Measures one client of the writer's gateway.
pub(super) fn cost(cluster: &Cluster) -> Result<Cost> {
    let writer = cluster.node(&cluster.wait_writer()?)?;
    let own = writer.pid().context("the writer does not run")?;
    let used = || {
        let all = process::below(writer.dir()).into_iter().flat_map(process::usage);
        let host: Duration = all.map(|it| it.cpu + it.reaped).sum();
        process::usage(own).map(|own| [host, own.cpu])
    };
    let mut session = connect(writer.gateway(), cluster.login())?;
    (0..WARM_UP).try_for_each(|_| insert(&mut session))?;
    let before = used()?;
    (0..MEASURED).try_for_each(|_| insert(&mut session))?;
    let after = used()?;
    let each = |at: usize| (after[at].saturating_sub(before[at]) / MEASURED).as_secs_f64() * 1e6;
    Ok(Cost { host: each(0), quorate: each(1) })
}

fn connect(gateway: SocketAddr, login: &Login) -> Result<Session> {
    let mut session = Session::open(gateway, login)?;
    session.prepare("add", &format!("INSERT INTO {TABLE} VALUES ($1, 0) RETURNING id"))?.ok()?;
    Ok(session)
}

fn insert(session: &mut Session) -> Result<()> {
    session.execute("add", &[Some("1")])?.ok().map(drop)
}
