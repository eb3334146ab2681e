//! Behaviour that applications see: N, W and R, siblings, and pages from copies that differ.

use std::time::Duration;

use quorate_core::state::NodeKind;
use quorate_dynamodb::{Json, Kind};
use serde_json::json;
use tokio::time::sleep;

use super::world::{HOUR, World, name, named, number, play, settle};
use crate::api::Headers;
use crate::limits::SIBLINGS_MAX;
use crate::message::Request;

#[test]
fn impossible_settings_are_refused_with_the_reason() {
    play(1, None, async |world| {
        for (tags, words) in [
            (&[("w", "1")][..], "quorate:sloppy=true"),
            (&[("n", "4")], "add data nodes"),
            (&[("r", "0")], "from 1 to 3"),
            (&[("copies", "3")], "\"quorate:copies\" is unknown"),
            (&[("kind", "conditional"), ("sloppy", "true")], "remove quorate:sloppy"),
            (&[("conflict", "first")], "latest or keep-all"),
        ] {
            let error = world.create("table", tags).await.unwrap_err();
            assert!(error.kind == Kind::Validation && error.message.contains(words), "{error}");
        }
        world.create("table", &[]).await.unwrap();
        let error =
            world.update(1, "table", "k", "ADD v :v", json!({ "N": "1" })).await.unwrap_err();
        assert!(error.message.contains("quorate:kind=conditional"), "{error}");
        let arn = "arn:aws:dynamodb:quorate:000000000000:table/table";
        let tag =
            |key, value| json!({ "ResourceArn": arn, "Tags": [{ "Key": key, "Value": value }] });
        assert!(world.ask(2, "TagResource", tag("quorate:n", "2")).await.is_err());
        world.ask(2, "TagResource", tag("quorate:r", "1")).await.unwrap();
        assert_eq!(world.state().tables.tables["table"].r, 1);
    });
}

#[test]
fn r_1_reads_alone_and_a_consistent_read_does_not() {
    play(1, None, async |world| {
        world.create("table", &[("r", "1")]).await.unwrap();
        world.isolate(3);
        world.put(1, "table", "k", 1).await.unwrap();
        assert_eq!(world.get(3, "table", "k").await, Ok(0));
        assert_eq!(world.put(3, "table", "k", 2).await.unwrap_err().kind, Kind::ServiceUnavailable);
        let mut consistent = named("table", "k");
        consistent["ConsistentRead"] = true.into();
        assert!(world.ask(3, "GetItem", consistent.clone()).await.is_err());
        world.isolate(0);
        assert_eq!(world.ask(3, "GetItem", consistent).await.unwrap()["Item"]["v"]["N"], "1");
    });
}

/// The three anomalies that docs/guides/quorum-tables.md names.
#[test]
fn a_sloppy_write_can_be_missed_overruled_or_lost() {
    play(1, None, async |world| {
        world.create("table", &[("sloppy", "true"), ("r", "2")]).await.unwrap();
        world.with(name(3), |host| host.skew = -5_000_000);
        world.isolate(3);
        world.put(1, "table", "overruled", 1).await.unwrap();
        let body =
            json!({ "TableName": "table", "Item": { "k": { "S": "missed" }, "v": { "N": "1" } } });
        assert_eq!(world.ask_with(3, "PutItem", body, Headers::default()).await.unwrap().hints, 1);
        world.put(3, "table", "overruled", 2).await.unwrap();
        assert_eq!(world.get(1, "table", "missed").await, Ok(0));
        world.isolate(0);
        world.rest().await;
        assert_eq!(world.get(1, "table", "missed").await, Ok(1));
        assert_eq!(world.get(3, "table", "overruled").await, Ok(1));

        world.isolate(3);
        world.put(3, "table", "lost", 1).await.unwrap();
        world.crash_with(3, Default::default());
        world.isolate(0);
        world.start(3).await;
        world.rest().await;
        assert_eq!(world.get_from(3, 1, "table", "lost").await, Ok(0));
    });
}

async fn put_cart(
    world: &World,
    node: usize,
    thing: &str,
    context: &Json,
) -> Result<Json, quorate_dynamodb::Error> {
    let mut item = json!({ "k": { "S": "cart" }, "thing": { "S": thing } });
    if !context.is_null() {
        item["quorate:context"] = context.clone();
    }
    world.ask(node, "PutItem", json!({ "TableName": "carts", "Item": item })).await
}

#[test]
fn concurrent_carts_stay_until_they_are_merged() {
    play(1, None, async |world| {
        world.create("carts", &[("conflict", "keep-all")]).await.unwrap();
        let get =
            async || world.ask(2, "GetItem", named("carts", "cart")).await.unwrap()["Item"].take();
        let siblings = |item: &Json| item["quorate:siblings"]["L"].as_array().map_or(0, Vec::len);
        // Two clients take turns without ever seeing the other's last write. The number of siblings
        // stays at two.
        let mut context = Json::Null;
        for round in 0..20 {
            put_cart(world, 1, &format!("book {round}"), &context).await.unwrap();
            put_cart(world, 1 + round % 3, "pen", &context).await.unwrap();
            let item = get().await;
            assert_eq!(siblings(&item), 2);
            context = item["quorate:context"].clone();
        }
        let unmerged = json!({ "TableName": "carts", "Item": get().await });
        assert!(world.ask(1, "PutItem", unmerged).await.unwrap_err().message.contains("merge"));
        let foreign = json!({ "TableName": "carts", "Item": { "k": { "S": "other" }, "quorate:context": context } });
        assert!(world.ask(1, "PutItem", foreign).await.unwrap_err().message.contains("this item"));
        put_cart(world, 3, "book and pen", &context).await.unwrap();
        let item = get().await;
        assert_eq!((siblings(&item), &item["thing"]["S"]), (0, &json!("book and pen")));
        settle().await;
        for count in 2..=SIBLINGS_MAX + 1 {
            assert_eq!(
                put_cart(world, 1, "blind", &Json::Null).await.is_ok(),
                count <= SIBLINGS_MAX
            );
        }
        world.put(3, "carts", "cart", 0).await.unwrap();
        assert_eq!(get().await, Json::Null);
    });
}

#[test]
fn pages_from_copies_that_differ_skip_nothing_and_show_no_deleted_item() {
    play(1, None, async |world| {
        let create = json!({
            "TableName": "table",
            "KeySchema": [{ "AttributeName": "k", "KeyType": "HASH" }, { "AttributeName": "v", "KeyType": "RANGE" }],
            "AttributeDefinitions": [{ "AttributeName": "k", "AttributeType": "S" }, { "AttributeName": "v", "AttributeType": "N" }],
            "BillingMode": "PAY_PER_REQUEST",
        });
        world.ask(1, "CreateTable", create).await.unwrap();
        let key = |v: i32| json!({ "k": { "S": "k" }, "v": { "N": v.to_string() } });
        for reverse in [false, true] {
            // n1 misses the even items, and n2 misses the delete of every third item.
            for v in 0..120 {
                world.isolate(usize::from(v % 2 == 0));
                world
                    .ask(3, "PutItem", json!({ "TableName": "table", "Item": key(v) }))
                    .await
                    .unwrap();
                settle().await;
                world.isolate(2);
                if v % 3 == 0 {
                    world
                        .ask(3, "DeleteItem", json!({ "TableName": "table", "Key": key(v) }))
                        .await
                        .unwrap();
                }
            }
            world.isolate(3);
            let mut query = json!({
                "TableName": "table", "Limit": 17, "ScanIndexForward": !reverse,
                "KeyConditionExpression": "k = :k", "ExpressionAttributeValues": { ":k": { "S": "k" } },
            });
            let mut items = Vec::new();
            while items.is_empty() || !query["ExclusiveStartKey"].is_null() {
                let mut page = world.ask(1, "Query", query.clone()).await.unwrap();
                items.append(page["Items"].as_array_mut().unwrap());
                query["ExclusiveStartKey"] = page["LastEvaluatedKey"].take();
            }
            let mut expected: Vec<Json> = (0..120).filter(|v| v % 3 != 0).map(key).collect();
            expected.sort_by_key(|item| {
                item["v"]["N"].as_str().unwrap().parse::<i32>().unwrap()
                    * if reverse { -1 } else { 1 }
            });
            assert_eq!(items, expected);
        }
    });
}

fn records(world: &World, node: usize) -> usize {
    world.contents(node).keys().filter(|key| key[0] == b'i').count()
}

#[test]
fn items_expire_by_the_clusters_clock_and_leave_nothing() {
    for kind in ["plain", "conditional"] {
        play(1, None, async |world| {
            world.create("table", &[("kind", kind)]).await.unwrap();
            let enable = json!({ "AttributeName": "v", "Enabled": true });
            let enable = json!({ "TableName": "table", "TimeToLiveSpecification": enable });
            world.ask(1, "UpdateTimeToLive", enable).await.unwrap();
            let end = (world.wall(name(1)) / 1_000_000) as i64 + 600;
            for key in 0..12 {
                // A value that lies decades in the past is probably not a timestamp, so item 0
                // stays.
                world
                    .put(1, "table", &key.to_string(), if key == 0 { 1 } else { end })
                    .await
                    .unwrap();
            }
            let count = async || {
                sleep(Duration::from_secs(7)).await;
                world.ask(1, "Scan", json!({ "TableName": "table" })).await.unwrap()["Count"].take()
            };
            world.with(name(2), |host| host.skew = HOUR);
            assert_eq!(count().await, 12);
            world.advance_clocks(HOUR).await;
            assert_eq!(count().await, 1);
            world.advance_clocks(2 * HOUR).await;
            count().await;
            assert_eq!([1, 2, 3].map(|node| records(world, node)), [1; 3]);
        });
    }
}

#[test]
fn moved_copies_and_deleted_tables_free_their_space() {
    play(1, None, async |world| {
        world.create("table", &[]).await.unwrap();
        world.create("single", &[("n", "1")]).await.unwrap();
        for key in 1..=40 {
            world.put(1, "table", &key.to_string(), key).await.unwrap();
            world.put(1, "single", &key.to_string(), key).await.unwrap();
        }
        world.add(4, NodeKind::Data).await;
        world.rest().await;
        sleep(Duration::from_secs(6)).await;
        let stored = || (1..=4).map(|node| records(world, node)).sum::<usize>();
        assert!(stored() == 160 && records(world, 4) > 20);
        let status = world.node(2).unwrap().upkeep.status();
        assert!(
            status.tables.values().all(|table| table.items == 40) && status.problems.is_empty()
        );

        world.ask(1, "DeleteTable", json!({ "TableName": "table" })).await.unwrap();
        world.create("table", &[]).await.unwrap();
        assert_eq!(world.get(2, "table", "1").await, Ok(0));
        sleep(Duration::from_secs(6)).await;
        assert_eq!(stored(), 40);
    });
}

#[test]
fn hints_survive_a_restart_and_show_in_the_status() {
    play(1, None, async |world| {
        world.create("table", &[]).await.unwrap();
        world.lose(|_, _, request| matches!(request, Request::Digests { .. }));
        world.crash(3);
        for (key, value) in [("a", 1), ("a", 2), ("b", 3)] {
            world.put(1, "table", key, value).await.unwrap();
        }
        settle().await;
        world.crash(1);
        world.start(1).await;
        let status = world.node(1).unwrap().upkeep.status();
        assert_eq!((status.hints_for(name(3)), status.tables["table"].down), (2, 1));
        world.start(3).await;
        world.rest().await;
        assert_eq!(world.get_from(1, 3, "table", "a").await, Ok(2));
        assert!(world.node(2).unwrap().upkeep.status().is_current(name(3)));
    });
}

#[test]
fn sdks_retry_a_lost_write_only_if_a_repetition_does_no_harm() {
    play(1, None, async |world| {
        world.create("agreed", &[("kind", "conditional")]).await.unwrap();
        let (key, layout) = (world.key("agreed", "k"), world.state().tables.layout.clone());
        let preferred = number(layout.readers(key.range())[key.bucket() % 3].node);
        let values = json!({ ":v": { "N": "1" } });
        let update = |how| json!({ "UpdateExpression": how, "ExpressionAttributeValues": values });
        let (retried, unknown) = (Kind::InternalServerError, Kind::OutcomeUnknown);
        // The item's coordinator is frozen, or else no other copy confirms.
        for through in [preferred % 3 + 1, preferred] {
            world.lose(|_, _, r| matches!(r, Request::Change { .. } | Request::Accept { .. }));
            assert_eq!(world.put(through, "agreed", "k", 7).await.unwrap_err().kind, retried);
            for (operation, mut body, kind) in [
                ("DeleteItem", json!({}), retried),
                ("UpdateItem", update("SET v = :v"), retried),
                ("UpdateItem", update("ADD v :v"), unknown),
                ("DeleteItem", json!({ "ReturnValues": "ALL_OLD" }), unknown),
                ("DeleteItem", json!({ "ConditionExpression": "attribute_exists(k)" }), unknown),
            ] {
                (body["TableName"], body["Key"]) = (json!("agreed"), json!({ "k": { "S": "k" } }));
                // Without an item to delete, a failed ballot would be known to change nothing.
                world.lose(|_, _, _| false);
                world.put(through, "agreed", "k", 5).await.unwrap();
                world.lose(|_, _, r| matches!(r, Request::Change { .. } | Request::Accept { .. }));
                let error = world.ask(through, operation, body.clone()).await.unwrap_err();
                assert_eq!(error.kind, kind, "{body}");
            }
        }
    });
}
