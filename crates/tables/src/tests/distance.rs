//! Round trips of requests, counted in virtual time.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_dynamodb::Kind;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::world::{World, name, play};

const FAR: Duration = Duration::from_millis(200);

/// Sets these lines to [`FAR`], and lets the nodes learn of it.
async fn stretch(world: &World, lines: &[(usize, usize)]) {
    for (a, b) in lines {
        world.lock().round_trips.set(name(*a), name(*b), FAR);
    }
    sleep(Duration::from_secs(3)).await;
}

async fn round_trips<T>(work: impl Future<Output = T>) -> (u128, T) {
    let began = Instant::now();
    let result = work.await;
    (began.elapsed().as_millis() / FAR.as_millis(), result)
}

async fn add(world: &World, node: usize, key: &str) -> Result<(), Kind> {
    world.update(node, "items", key, "ADD v :v", json!({ "N": "1" })).await.map_err(|it| it.kind)
}

#[test]
fn near_clients_never_wait_for_a_far_node() {
    for (far, near) in [(1, [2, 3]), (2, [1, 3]), (3, [1, 2])] {
        play(1, None, async |world| {
            world.create("items", &[("kind", "conditional")]).await.unwrap();
            stretch(world, &near.map(|node| (node, far))).await;
            for key in (0..24).map(|number| format!("k{number}")) {
                let began = Instant::now();
                for node in near {
                    add(world, node, &key).await.unwrap();
                    world.get(node, "items", &key).await.unwrap();
                }
                assert!(began.elapsed() < Duration::from_millis(10), "{key} beside n{far}");
                assert_eq!(round_trips(add(world, far, &key)).await, (1, Ok(())));
            }
        });
    }
}

#[test]
fn a_busy_item_throttles_requests_before_they_begin() {
    for lines in [&[(1, 2), (1, 3), (2, 3)][..], &[(1, 3), (2, 3)]] {
        play(1, None, async |world| {
            world.create("items", &[("kind", "conditional")]).await.unwrap();
            stretch(world, lines).await;
            let results = join_all((0..60).map(|client| add(world, 1 + client % 3, "k"))).await;
            let done = results.iter().filter(|result| result.is_ok()).count();
            let throttled = results.iter().filter(|it| **it == Err(Kind::Throttling)).count();
            assert_eq!(done + throttled, 60, "{results:?}");
            assert_eq!(throttled > 0, lines.len() == 3);
            assert_eq!(world.get(1, "items", "k").await.unwrap(), done as i64);
        });
    }
}

#[test]
fn a_small_table_is_scanned_and_exported_in_one_round_trip() {
    play(1, None, async |world| {
        world.create("items", &[]).await.unwrap();
        for number in 1..=40 {
            world.put(1, "items", &format!("k{number}"), number).await.unwrap();
        }
        stretch(world, &[(1, 2), (1, 3), (2, 3)]).await;
        let scan = world.ask(1, "Scan", json!({ "TableName": "items" }));
        let (trips, page) = round_trips(scan).await;
        assert_eq!((trips, &page.unwrap()["Count"]), (1, &json!(40)));
        let (node, table) = (world.node(1).unwrap(), world.state().tables.tables["items"].clone());
        let (trips, page) = round_trips(node.service.export(&table, Vec::new())).await;
        let (rows, next) = page.unwrap();
        assert_eq!((trips, rows.len(), next), (1, 40, None));
    });
}
