//! Indexes agree with their tables, whatever happens to the copies.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_dynamodb::{Error, Json};
use quorate_scenario::random::Random;
use serde_json::json;
use tokio::time::sleep;

use super::histories::{STORM, below, fault, heal, member, seeds};
use super::world::{World, number, play, settle};
use crate::flaw::Flaw;
use crate::model::{Entry, Key, Window};

/// The kinds, and the names of their tables. Each has the key `k`, `id`.
const TABLES: [&str; 2] = ["plain", "conditional"];
/// Names and partition keys. All have the sort key `v`. `late` is added to a table with items.
const INDEXES: [(&str, &str); 3] = [("local", "k"), ("global", "g"), ("late", "g")];
/// Values of `k`, and of `g`.
const GROUPS: usize = 5;

fn n(value: usize) -> Json {
    json!({ "N": value.to_string() })
}

fn key(id: usize) -> Json {
    json!({ "k": n(id % GROUPS), "id": n(id) })
}

fn keys(hash: &str, range: &str) -> Json {
    let key = |name, role| json!({ "AttributeName": name, "KeyType": role });
    json!([key(hash, "HASH"), key(range, "RANGE")])
}

fn index((name, hash): (&str, &str)) -> Json {
    let all = json!({ "ProjectionType": "ALL" });
    json!({ "IndexName": name, "KeySchema": keys(hash, "v"), "Projection": all })
}

fn definitions() -> Json {
    json!(["k", "id", "g", "v"].map(|name| json!({ "AttributeName": name, "AttributeType": "N" })))
}

async fn create(world: &World, table: &str) {
    let body = json!({
        "TableName": table, "KeySchema": keys("k", "id"), "AttributeDefinitions": definitions(),
        "LocalSecondaryIndexes": [index(INDEXES[0])], "GlobalSecondaryIndexes": [index(INDEXES[1])],
        "BillingMode": "PAY_PER_REQUEST", "Tags": [{ "Key": "quorate:kind", "Value": table }],
    });
    world.ask(1, "CreateTable", body).await.unwrap();
    settle().await;
}

async fn change_index(world: &World, table: &str, change: Json) -> Result<Json, Error> {
    let mut body = json!({ "TableName": table, "AttributeDefinitions": definitions() });
    body["GlobalSecondaryIndexUpdates"] = json!([change]);
    world.ask(member(world), "UpdateTable", body).await
}

async fn put(
    world: &World,
    node: usize,
    table: &str,
    [id, g, v]: [usize; 3],
) -> Result<Json, Error> {
    let mut item = key(id);
    (item["g"], item["v"]) = (n(g), n(v));
    world.ask(node, "PutItem", json!({ "TableName": table, "Item": item })).await
}

async fn delete(world: &World, node: usize, table: &str, id: usize) -> Result<Json, Error> {
    world.ask(node, "DeleteItem", json!({ "TableName": table, "Key": key(id) })).await
}

async fn pages(
    world: &World,
    node: usize,
    operation: &str,
    mut body: Json,
) -> Result<Vec<Json>, Error> {
    let mut items = Vec::new();
    loop {
        let mut page = world.ask(node, operation, body.clone()).await?;
        items.append(page["Items"].as_array_mut().unwrap());
        body["ExclusiveStartKey"] = page["LastEvaluatedKey"].take();
        if body["ExclusiveStartKey"].is_null() {
            return Ok(items);
        }
    }
}

/// A group's items in ascending order, read in a random direction with a random limit.
async fn query(
    world: &World,
    node: usize,
    table: &str,
    (name, hash): (&str, &str),
    group: usize,
) -> Result<Vec<Json>, Error> {
    let (forward, limit) = (below(world, 2) == 0, 1 + below(world, 9));
    let body = json!({
        "TableName": table, "IndexName": name, "ScanIndexForward": forward, "Limit": limit,
        "KeyConditions": { hash: { "ComparisonOperator": "EQ", "AttributeValueList": [n(group)] } },
    });
    let items = pages(world, node, "Query", body).await?;
    Ok(if forward { items } else { items.into_iter().rev().collect() })
}

fn number_of(item: &Json, name: &str) -> usize {
    item[name]["N"].as_str().unwrap().parse().unwrap()
}

/// The number of items in an index, or `None` if the index differs from its table. Reads the index
/// first, because a scan repairs copies.
async fn compare(world: &World, node: usize, table: &str, index: (&str, &str)) -> Option<usize> {
    let (mut queried, mut scanned) = (Vec::new(), Vec::new());
    for group in 0..GROUPS {
        let items = query(world, node, table, index, group).await.unwrap();
        assert!(items.is_sorted_by_key(|item| number_of(item, "v")));
        assert!(items.iter().all(|item| item[index.1] == n(group)));
        queried.extend(items);
    }
    for part in 0..3 {
        let mut body = json!({ "TableName": table, "IndexName": index.0, "Limit": 7 });
        (body["Segment"], body["TotalSegments"]) = (part.into(), 3.into());
        scanned.extend(pages(world, node, "Scan", body).await.unwrap());
    }
    let mut all = pages(world, node, "Scan", json!({ "TableName": table })).await.unwrap();
    all.retain(|item| item["v"].is_object() && item[index.1].is_object());
    for items in [&mut queried, &mut scanned, &mut all] {
        items.sort_by_key(|item| number_of(item, "id"));
    }
    (queried == all && scanned == all).then_some(all.len())
}

/// Items that were put once and then deleted, and items that were put once for good.
type Known = Mutex<[BTreeSet<usize>; 2]>;

/// Returns the number of queries that it has checked.
async fn client(world: &World, table: &str, known: &Known, client: usize) -> usize {
    let mut checked = 0;
    for turn in (1..).take_while(|_| world.lock().is_stormy) {
        let [shared, g, v] = [20, GROUPS, 6].map(|bound| below(world, bound));
        let (node, own) = (member(world), 1000 * turn + 10 * client + g);
        match below(world, 8) {
            0 => drop(put(world, node, table, [shared, g, v]).await),
            1 => drop(delete(world, node, table, shared).await),
            2 | 3 => {
                let change =
                    if v == 0 { json!({ "Action": "DELETE" }) } else { json!({ "Value": n(g) }) };
                let mut body = json!({ "TableName": table, "Key": key(shared) });
                body["AttributeUpdates"][["g", "v"][below(world, 2)]] = change;
                drop(world.ask(node, "UpdateItem", body).await);
            }
            step @ (4 | 5) => {
                if put(world, node, table, [own, g, v]).await.is_ok()
                    && (step == 5 || delete(world, member(world), table, own).await.is_ok())
                {
                    known.lock().unwrap()[step - 4].insert(own);
                }
            }
            _ => {
                let [deleted, kept] = known.lock().unwrap().clone();
                if let Ok(items) = query(world, node, table, INDEXES[v % 3], g).await {
                    let ids: BTreeSet<_> = items.iter().map(|item| number_of(item, "id")).collect();
                    assert!(ids.is_disjoint(&deleted), "{table} returned a deleted item");
                    assert!(
                        kept.iter().all(|id| id % GROUPS != g || ids.contains(id)),
                        "{table} lacks an item"
                    );
                    checked += 1;
                }
            }
        }
        let pause = below(world, 300) as u64;
        sleep(Duration::from_millis(1 + pause)).await;
    }
    checked
}

async fn add_late_index(world: &World) {
    for table in TABLES {
        drop(change_index(world, table, json!({ "Create": index(INDEXES[2]) })).await);
    }
}

#[test]
fn indexes_equal_their_tables_after_kills_partitions_and_moves() {
    let (mut queries, mut items, mut moves) = (0, 0, 0);
    for seed in seeds() {
        play(seed, None, async |world| {
            for table in TABLES {
                create(world, table).await;
            }
            let known = [Known::default(), Known::default()];
            world.lock().is_stormy = true;
            let faults = async {
                while world.now() < STORM.as_micros() as u64 {
                    let pause = below(world, 1200) as u64;
                    sleep(Duration::from_millis(pause)).await;
                    fault(world).await;
                    if world.now() > STORM.as_micros() as u64 / 3 {
                        add_late_index(world).await;
                    }
                }
                world.lock().is_stormy = false;
            };
            let clients = join_all((0..8).map(|n| client(world, TABLES[n % 2], &known[n % 2], n)));
            queries += tokio::join!(biased; faults, clients).1.iter().sum::<usize>();
            heal(world).await;
            add_late_index(world).await;
            world.release();
            world.rest().await;
            let state = world.state();
            moves += state
                .events
                .iter()
                .filter(|e| e.because.sentence.contains("finished moving"))
                .count();
            for (at, node) in state.nodes.keys().cycle().take(6).enumerate() {
                let (table, index) = (TABLES[at % 2], INDEXES[at % 3]);
                let equal = compare(world, number(*node), table, index).await;
                items +=
                    equal.unwrap_or_else(|| panic!("seed {seed}: {index:?} differs from {table}"));
            }
        });
    }
    println!("queries during faults: {queries}; items compared: {items}; moves: {moves}");
    assert!(queries > 50 && items > 100 && moves > 0);
}

#[test]
fn a_copy_that_is_behind_neither_hides_nor_revives_items() {
    let story = |table, flaw| {
        play(1, flaw, async |world| {
            create(world, table).await;
            for id in 0..40 {
                put(world, 1, table, [id, 0, id]).await.unwrap();
            }
            settle().await;
            world.isolate(3);
            for id in 0..15 {
                delete(world, 1, table, id).await.unwrap();
                put(world, 1, table, [id + 15, id % 2, 99 - id]).await.unwrap();
                put(world, 1, table, [id + 40, 0, 35]).await.unwrap();
            }
            world.isolate(1);
            compare(world, 3, table, INDEXES[1]).await
        })
    };
    for table in TABLES {
        assert_eq!([story(table, None), story(table, Some(Flaw::IndexFromOne))], [Some(40), None]);
    }
}

#[test]
fn a_node_that_was_down_backfills_and_frees_an_index_by_itself() {
    let story = |flaw| {
        play(1, flaw, async |world| {
            let entries = || world.contents(3).keys().filter(|key| key[0] == b'x').count();
            create(world, "plain").await;
            for id in 0..30 {
                put(world, 1, "plain", [id, id % 3, id]).await.unwrap();
            }
            settle().await;
            let before = entries();
            world.crash(3);
            while change_index(world, "plain", json!({ "Create": index(INDEXES[2]) }))
                .await
                .is_err()
            {}
            assert!(
                query(world, 1, "plain", INDEXES[2], 0)
                    .await
                    .unwrap_err()
                    .message
                    .contains("backfilling")
            );
            world.rest().await;
            world.start(3).await;
            world.isolate(1);
            let found = compare(world, 3, "plain", INDEXES[2]).await;
            change_index(world, "plain", json!({ "Delete": { "IndexName": "late" } }))
                .await
                .unwrap();
            world.rest().await;
            assert_eq!(entries(), before);
            world.ask(2, "DeleteTable", json!({ "TableName": "plain" })).await.unwrap();
            world.rest().await;
            assert_eq!(entries(), 0);
            found
        })
    };
    assert_eq!([story(None), story(Some(Flaw::NoBackfill))], [Some(30), None]);
}

#[test]
fn entries_sort_by_their_parts_and_lie_in_one_segment() {
    let mut random = Random::new(1);
    let mut bytes = || Vec::from_iter((0..random.below(4)).map(|_| *random.pick(&[0, 1, u8::MAX])));
    for _ in 0..3000 {
        let (hash, parts) = (bytes(), [(bytes(), bytes()), (bytes(), bytes())]);
        let [a, b] = parts.clone().map(|(range, key)| {
            Entry::new(&quorate_dynamodb::Key { hash: hash.clone(), range }, &Key(key.into()))
        });
        assert_eq!((a.cmp(&b), &a.key().0[..]), (parts[0].cmp(&parts[1]), &parts[0].1[..]));
        assert_eq!(Window::segment(0, 1).split(&a).1.contains(&b), b > a);
        assert_eq!((0..7).filter(|part| Window::segment(*part, 7).contains(&a)).count(), 1);
    }
}
