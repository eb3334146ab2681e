//! A shop in distant regions, on a poor line. See [`quorate_e2e::cable::storm::settings`].

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::cable::Cable;
use quorate_e2e::cable::storm::{self, MB, Storm, Weather};
use quorate_e2e::random::Random;
use quorate_e2e::regions::{Region, Regions};
use quorate_e2e::wire::Session;
use quorate_e2e::workload::Login;
use quorate_e2e::{Cluster, Scenario};

use super::newest;
use super::shop::{RULES, SCHEMA};

/// A transaction that no connection of a storm lives to carry. Its text does not compress.
const LARGE: &str = "
    INSERT INTO picture SELECT i, (
        SELECT string_agg(encode(sha512((i * 99 + j)::text::bytea), 'base64'), '') FROM generate_series(1, 16) j)
    FROM generate_series(1, 5000) i";
/// Its size on the line, rounded up.
const LARGE_BYTES: u64 = 8 * MB;
/// The round in which a third region joins, if the attack lasts that long.
const JOIN_ROUND: usize = 6;
const JOIN_WITHIN: Duration = Duration::from_secs(300);
const ORDER_EVERY: Duration = Duration::from_millis(200);

#[test]
fn regions_make_progress_on_a_poor_line() -> Result<()> {
    let (duration, seed) = storm::settings()?;
    let scenario = Scenario::new(&format!(
        "seed {seed}: a shop's regions catch up while the line stalls and resets, under failovers, \
         power cuts, large transactions and migrations"
    ));
    let clusters = vec![("us", Cluster::of(3)), ("eu", newest(1)?)];
    let mut regions = Regions::whole(SCHEMA, &RULES, clusters)?;
    let (mut random, began, mut orders) = (Random::new(seed), Instant::now(), Vec::new());
    for round in (0..).take_while(|_| began.elapsed() < duration) {
        let weather = Weather::draw(&mut random, round);
        scenario.step(format!("round {round}: {weather:?}"));
        let figures = while_ordering(&mut regions, round, &mut orders, |regions| match round {
            JOIN_ROUND => join(regions, weather),
            _ => play(regions, weather, round, &mut random),
        });
        scenario.step(figures.with_context(|| format!("round {round}"))?);
    }
    regions.check_whole()?;
    let numbers = orders.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    let lost = format!(
        "SELECT count(*) FROM (SELECT unnest('{{{numbers}}}'::bigint[]) EXCEPT SELECT number FROM orders) l"
    );
    ensure!(
        !orders.is_empty() && regions["us"].value(&lost)? == "0",
        "acknowledged orders are lost"
    );
    let counted = "SELECT (SELECT sum(allocated) FROM stock) = sum(quantity)
        AND (SELECT count(*) FROM audit) = count(*) FROM line";
    ensure!(regions["us"].value(counted)? == "t", "the stock or the audit differs from the orders");
    scenario.step(format!("{} regions have all {} orders", regions.all.len(), orders.len()));
    Ok(())
}

/// Each region must get a large transaction and a schema change while the storm goes on.
fn play(
    regions: &mut Regions,
    weather: Weather,
    round: usize,
    random: &mut Random,
) -> Result<String> {
    let (storm, count) = (Storm::begin(regions.cables(), weather), regions.all.len());
    let writer = &regions.all[random.below(count)];
    let is_full = writer.value("SELECT EXISTS (TABLE picture)")? == "t";
    writer.run(if is_full { "DELETE FROM picture" } else { LARGE })?;
    regions["us"].run(&format!("ALTER TABLE orders ADD note_{round} text DEFAULT 'none'"))?;
    sleep(Duration::from_millis(random.between(0, 6000)));
    let (kind, victim) = (round % 4, random.below(count));
    let fault = match kind {
        1 => {
            let cluster = &mut regions.get_mut("us")?.cluster;
            let writer = cluster.wait_writer()?;
            cluster.kill_quorate(&writer)?;
            cluster.wait_other_writer(&writer)?;
            cluster.restart(&writer)?;
            "a failover in us".to_owned()
        }
        3 => {
            let Region { cluster, name, .. } = &mut regions.all[victim];
            cluster.power_loss()?;
            cluster.revive()?;
            format!("a power cut in {name}")
        }
        _ => "no other fault".to_owned(),
    };
    regions.all.iter().try_for_each(|region| region.cluster.wait_healthy().map(drop))?;
    regions.wait_streams().context("the backlog does not shrink")?;
    // PostgreSQL 15 sends each change on to all regions. A lost host loses what it has received.
    let lines = (count * (count - 1)) as u64;
    let figures = storm.check_bytes(lines * LARGE_BYTES * (1 + kind as u64 % 2), lines)?;
    if kind == 2 {
        let wider = ["bigint", "int"][round / 4 % 2];
        regions["us"].migrate(&format!("ALTER TABLE line ALTER quantity TYPE {wider}"))?;
    }
    Ok(format!("caught up after {fault}: {figures}"))
}

/// A region joins, although no connection lives to carry the largest table.
fn join(regions: &mut Regions, weather: Weather) -> Result<String> {
    regions["us"].run(&format!("{LARGE} ON CONFLICT DO NOTHING"))?;
    regions.wait_streams()?;
    regions.connect(Region::empty("ap", Cluster::of(1))?)?;
    let storm = Storm::begin(regions.cables(), weather);
    if let Err(error) = regions.join_last() {
        // The join goes on by itself after the harness has stopped waiting for the command.
        ensure!(format!("{error:#}").contains("did not end within"), error);
        let ap = &regions["ap"];
        let is_active =
            || ap.value("SELECT stage FROM quorate.home").ok().filter(|it| it == "active");
        ap.cluster.wait_until(JOIN_WITHIN, "the join ends", is_active)?;
        regions.wait_streams()?;
    }
    // The rows are recent, so after the load each region sends them again, with their versions.
    Ok(format!("ap has joined: {}", storm.check_bytes(4 * LARGE_BYTES, 6)?))
}

/// Runs `work` while each region takes orders. Adds the acknowledged ones.
fn while_ordering<T>(
    regions: &mut Regions,
    round: usize,
    orders: &mut Vec<u64>,
    work: impl FnOnce(&mut Regions) -> T,
) -> T {
    let is_over = &AtomicBool::new(false);
    let shops: Vec<_> = regions.all.iter().map(|it| (it.gateways.clone(), it.login())).collect();
    std::thread::scope(|scope| {
        let start = |(region, (gateways, login)): (u64, (Vec<_>, Login))| {
            let first = (round as u64 * 10 + region) * 1_000_000;
            scope.spawn(move || take_orders(&gateways, &login, first, is_over))
        };
        let clients: Vec<_> = (0..).zip(shops).map(start).collect();
        let worked = work(regions);
        is_over.store(true, Ordering::Relaxed);
        orders.extend(clients.into_iter().flat_map(|it| it.join().expect("a client panicked")));
        worked
    })
}

fn take_orders(
    gateways: &[SocketAddr],
    login: &Login,
    first: u64,
    is_over: &AtomicBool,
) -> Vec<u64> {
    let (mut acknowledged, mut session) = (Vec::new(), None);
    for number in (first..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        sleep(ORDER_EVERY);
        let order = format!(
            "INSERT INTO orders (number, customer, details) VALUES ({number}, 1 + {number} % 20, '{{}}');
             INSERT INTO line (orders, stock, quantity) VALUES (currval('orders_id_seq'), 1 + {number} % 5, 2);
             UPDATE orders SET state = 'paid' WHERE number = {number} - 3"
        );
        let gateway = gateways[number as usize % gateways.len()];
        session = session.or_else(|| Session::open(gateway, login).ok());
        match session.as_mut().map(|it| it.simple(&order).and_then(|answer| answer.ok())) {
            Some(Ok(_)) => acknowledged.push(number),
            Some(Err(_)) | None => session = None,
        }
    }
    acknowledged
}

#[test]
#[ignore = "long, 1 min"]
fn a_join_asks_once_for_empty_tables_and_continues_after_resets() -> Result<()> {
    let scenario = Scenario::new("a region joins with 150 empty tables and a large one");
    let empty: String =
        (0..150).map(|n| format!("CREATE TABLE t{n} (id int PRIMARY KEY);")).collect();
    let schema = format!("{SCHEMA}; {empty} {LARGE}");
    let mut regions = Regions::whole(&schema, &RULES, vec![("us", Cluster::of(1))])?;
    regions.connect(Region::empty("eu", Cluster::of(1))?)?;
    let weather = Weather { rate: Some(4 << 20), reset_every: Some(4 * MB), ..Weather::default() };
    let storm = Storm::begin(regions.cables(), weather);
    regions.join_last()?;
    let dialogue = regions.cables().map(Cable::longest_dialogue).max().unwrap_or_default();
    scenario.step(format!("{dialogue} round trips; {}", storm.check_bytes(2 * LARGE_BYTES, 2)?));
    ensure!(dialogue < 300, "a connection has made {dialogue} round trips");
    drop(storm);
    regions.check_whole()
}
