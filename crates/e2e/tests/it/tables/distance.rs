//! Quorum tables on distant nodes, with poor lines. See [`quorate_e2e::cable::storm::settings`].

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::cable::Cable;
use quorate_e2e::cable::storm::{self, MB, Storm, Weather};
use quorate_e2e::random::Random;
use quorate_e2e::tables::Application;
use quorate_e2e::{Cluster, Scenario};
use serde_json::json;

use super::histories::Clients;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const CLIENTS: u64 = 4;
const BUSY_CLIENTS: usize = 16;
/// The items that a node misses in each round: more than any connection of a storm lives to carry.
const MISSED_ITEMS: u64 = 120;
const ITEM_BYTES: u64 = 50 << 10;

#[test]
fn quorum_tables_make_progress_on_poor_lines() -> Result<()> {
    let (duration, seed) = storm::settings()?;
    let scenario = Scenario::new(&format!(
        "seed {seed}: a busy item has no unknown outcome, a node catches up while its lines stall \
         and reset, and the histories hold under kills and power cuts"
    ));
    let mut cluster = Cluster::of(3).tables().start()?;
    cluster.command("n1", &["config", "set", "suspect_after_ms", "5000"])?;
    let clients = Clients::new(&cluster)?;
    let at = NODES.iter().map(|node| cluster.tables_at(node)).collect::<Result<Vec<_>>>()?;
    clients.app.create(at[0], "large", &[("kind", "plain")])?;
    let (mut random, began, ends) = (Random::new(seed), Instant::now(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            let (clients, at, ends) = (&clients, &at, &ends);
            scope.spawn(move || {
                let mut random = Random::new(seed ^ client);
                while !ends.load(Ordering::Relaxed) {
                    clients.act(*random.pick(at), &mut random);
                    sleep(Duration::from_millis(100));
                }
            });
        }
        let played = (0..).take_while(|_| began.elapsed() < duration).try_for_each(|round| {
            let weather = Weather::draw(&mut random, round);
            scenario.step(format!("round {round}: {weather:?}"));
            scenario.step(busy_item(&cluster, &clients.app, weather, round)?);
            let figures = catch_up(&mut cluster, &clients.app, weather, round);
            scenario.step(figures.with_context(|| format!("round {round}"))?);
            anyhow::Ok(())
        });
        ends.store(true, Ordering::Relaxed);
        played
    })?;
    cluster.wait_tables_quiet()?;
    at.iter().take(2).for_each(|at| clients.read_all(*at));
    clients.check(&scenario, 10)?;
    cluster.check_logs()
}

/// The cables of one node, or all.
fn cables<'a>(cluster: &'a Cluster, of: Option<&str>) -> Vec<&'a Cable> {
    let pairs = NODES.iter().flat_map(|from| NODES.iter().map(move |to| (*from, *to)));
    let wanted = pairs.filter(|(from, to)| of.is_none_or(|node| node == *from || node == *to));
    wanted.filter_map(|(from, to)| cluster.cable(from, to).ok()).collect()
}

/// On lines that are only long, each update of one item succeeds or is throttled.
fn busy_item(
    cluster: &Cluster,
    app: &Application,
    weather: Weather,
    round: usize,
) -> Result<String> {
    let distance = Weather { round_trip: weather.round_trip, ..Weather::default() };
    let _storm = Storm::begin(cables(cluster, (round % 2 == 1).then_some("n3")), distance);
    // The nodes must agree on their distances.
    sleep(Duration::from_secs(3));
    let key = json!({ "k": { "S": format!("busy {round}") } });
    let add = json!({ "TableName": "agreed", "Key": key, "UpdateExpression": "ADD v :v",
        "ExpressionAttributeValues": { ":v": { "N": "1" } } });
    let at = NODES.iter().map(|node| cluster.tables_at(node)).collect::<Result<Vec<_>>>()?;
    let update = |at: SocketAddr| {
        let response = app.send(at, "UpdateItem", &add, "")?;
        match response.says("ThrottlingException") {
            true => Ok(0),
            false => response.success().map(|_| 1),
        }
    };
    let done = std::thread::scope(|scope| {
        let start = |at| scope.spawn(move || Ok(update(at)? + update(at)?));
        let all: Vec<_> = at.iter().copied().cycle().take(BUSY_CLIENTS).map(start).collect();
        all.into_iter().map(|it| it.join().expect("a client panicked")).sum::<Result<u64>>()
    })?;
    let item = app.ask(at[0], "GetItem", &json!({ "TableName": "agreed", "Key": key }))?;
    ensure!(
        item["Item"]["v"] == json!({ "N": done.to_string() }),
        "{done} updates have left {item}"
    );
    Ok(format!("{done} of {} updates of one item are done, the others throttled", 2 * BUSY_CLIENTS))
}

/// A node misses writes, and must get them while the storm goes on.
fn catch_up(
    cluster: &mut Cluster,
    app: &Application,
    weather: Weather,
    round: usize,
) -> Result<String> {
    let (far, near) = (NODES[round % 3], NODES[(round + 1) % 3]);
    cluster.kill_quorate(far)?;
    let keys: Vec<u64> = (0..MISSED_ITEMS).collect();
    let value = |key| format!("{round:>5}{key:>5}").repeat(ITEM_BYTES as usize / 10 + 10 * round);
    app.fill(&[cluster.tables_at(near)?], "large", &keys, value)?;
    let storm = Storm::begin(cables(cluster, Some(far)), weather);
    if round % 4 == 3 {
        cluster.power_loss()?;
    }
    cluster.revive()?;
    // A power cut may lose hints, so only the sizes show that anti-entropy has done the rest.
    cluster.wait_until(quorate_e2e::limits::CONVERGE, "the backlog has shrunk", || {
        let status = cluster.tables_status()?;
        let largest = |node| {
            let stored = status["nodes"][node]["report"]["stored"].as_object()?;
            stored.values().filter_map(|table| table[1].as_u64()).max()
        };
        let least = MISSED_ITEMS * (ITEM_BYTES + 100 * round as u64);
        let sizes = NODES.map(largest);
        sizes.iter().all(|size| *size == sizes[0] && *size >= Some(least)).then_some(())
    })?;
    cluster.wait_tables_quiet()?;
    // A hint and the repairs from both other nodes may each bring an item.
    let figures = storm.check_bytes(3 * MISSED_ITEMS * ITEM_BYTES, 4)?;
    drop(storm);
    ensure!(app.held(cluster.tables_at(far)?, "large", &keys, value)? == keys.len());
    cluster.wait_healthy()?;
    Ok(format!("{far} has caught up {} MB: {figures}", MISSED_ITEMS * ITEM_BYTES / MB))
}
