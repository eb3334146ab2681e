//! Projections, key conditions and pages.

use std::ops::Bound::{Excluded, Included, Unbounded};

use quorate_dynamodb::{Error, Json, KeyType, Page, Request, Span, item_json};
use serde_json::json;

use crate::{assert_invalid, item, request, schema, with_values};

/// The value `:0` is the partition key.
fn span(text: &str, values: &Json, mut body: Json) -> Result<Span, Error> {
    body["KeyConditionExpression"] = text.into();
    match request("Query", with_values(body, values))? {
        Request::Query { query, reading, .. } => query.span(&reading, &schema(Some(KeyType::B))),
        other => panic!("{other:?} is no query"),
    }
}

#[test]
fn projections_keep_the_shape_of_the_item() {
    let whole = item(json!({ "a": 1, "a.b": 2, "l": [0, { "x": 1, "y": 2 }, 2], "m": { "x": 1 } }));
    for (text, expected) in [
        ("a, #n, absent", json!({ "a": 1, "a.b": 2 })),
        ("l[2], l[1].y, l[9], m.#n", json!({ "l": [{ "y": 2 }, 2] })),
        ("l.x, m[0], a.#n", json!({})),
    ] {
        let names = json!({ "#n": "a.b" });
        let body =
            json!({ "Key": {}, "ProjectionExpression": text, "ExpressionAttributeNames": names });
        let Ok(Request::Get { projection, .. }) = request("GetItem", body) else {
            panic!("{text}")
        };
        assert_eq!(projection.unwrap().apply(&whole), item(expected));
    }
}

#[test]
fn key_conditions_become_bounds() {
    let one = || vec![1];
    for (text, value, from, to) in [
        ("sk = :1", "AQ==", Included(one()), Included(one())),
        ("sk < :1", "AQ==", Unbounded, Excluded(one())),
        ("sk <= :1", "AQ==", Unbounded, Included(one())),
        ("sk > :1", "AQ==", Excluded(one()), Unbounded),
        ("sk >= :1", "AQ==", Included(one()), Unbounded),
        (":1 < sk", "AQ==", Excluded(one()), Unbounded),
        ("(sk BETWEEN :1 AND :1)", "AQ==", Included(one()), Included(one())),
        ("begins_with(sk, :1)", "Af8=", Included(vec![1, 255]), Excluded(vec![2])),
        ("begins_with(sk, :1)", "/w==", Included(vec![255]), Unbounded),
    ] {
        let found = span(&format!("{text} AND pk = :0"), &json!(["p", { "B": value }]), json!({}));
        assert_eq!(found, Ok(Span { hash: b"p".to_vec(), from, to, reverse: false }), "{text}");
    }
}

#[test]
fn the_starting_key_moves_the_first_bound() {
    let after = |hash: &str, range: &str, forward: bool| {
        let key = json!({ "pk": { "S": hash }, "sk": { "B": range } });
        let body = json!({ "ExclusiveStartKey": key, "ScanIndexForward": forward });
        span("pk = :0 AND sk > :1", &json!(["p", { "B": "AQ==" }]), body).map(|s| (s.from, s.to))
    };
    assert_eq!(after("p", "Ag==", true), Ok((Excluded(vec![2]), Unbounded)));
    assert_eq!(after("p", "Ag==", false), Ok((Excluded(vec![1]), Excluded(vec![2]))));
    assert_invalid(after("p", "AQ==", false), "must meet the key condition");
    assert_invalid(after("q", "Ag==", true), "must meet the key condition");
}

#[test]
fn invalid_key_conditions_are_rejected() {
    for (text, part) in [
        ("sk = :0", "partition key"),
        ("pk > :0", "partition key"),
        ("pk = :0 AND a = :0", "not a key attribute"),
        ("pk = :0 AND pk = :0", "only one condition"),
        ("pk = :0 AND sk = :0", "must have type B"),
        ("pk = :0 OR sk = :0", "does not support"),
        ("pk = :0 AND sk <> :0", "does not support"),
        ("pk = :0 AND sk = a", "does not support"),
        ("pk.a = :0", "nested path"),
    ] {
        assert_invalid(span(text, &json!(["p"]), json!({})), part);
    }
    let filter = json!({ "FilterExpression": "a = b OR size(sk) > a" });
    assert_invalid(span("pk = :0", &json!(["p"]), filter), "uses the key attribute");
}

#[test]
fn pages_end_at_a_limit_that_counts_before_the_filter() {
    let scan = |body: Json, bytes: usize| {
        let Ok(Request::Scan { reading, .. }) = request("Scan", body) else { panic!("no scan") };
        let schema = schema(None);
        let mut page = Page::new(&reading, &schema);
        for (n, key) in ["a", "b", "c", "d"].iter().enumerate() {
            page.push(item(json!({ "pk": key, "n": n, "filler": "x".repeat(bytes) })));
        }
        page.finish()
    };
    let last = json!({ "pk": { "S": "c" } });
    let body = json!({ "Limit": 3, "FilterExpression": "n = :0", "ProjectionExpression": "n" });
    let items = [item_json(&item(json!({ "n": 1 })))];
    assert_eq!(
        scan(with_values(body, &json!([1])), 0),
        json!({ "Items": items, "Count": 1, "ScannedCount": 3, "LastEvaluatedKey": last })
    );
    assert_eq!(scan(json!({ "Select": "COUNT" }), 0), json!({ "Count": 4, "ScannedCount": 4 }));
    assert_eq!(
        scan(json!({ "Select": "COUNT" }), 400_000),
        json!({ "Count": 3, "ScannedCount": 3, "LastEvaluatedKey": last })
    );
}
