//! The legacy parameters and index reads that both oracles of the differential test get wrong.

use quorate_dynamodb::{Index, Item, Json, Page, Request, parse_row};
use serde_json::json;

use super::{request, schema};

fn stored() -> Item {
    parse_row(br#"{"Item":{"pk":{"S":"k"},"a.b":{"S":"xy"},"c":{"S":"z"}}}"#).unwrap().remove(0)
}

#[test]
fn expectations_have_the_documented_results() {
    let is = |text| json!({ "Exists": true, "Value": { "S": text } });
    let lacks = |text| json!({ "ComparisonOperator": "NOT_CONTAINS", "Value": { "S": text } });
    for (expected, operator, holds) in [
        (json!({ "a.b": is("xy") }), None, true),
        (json!({ "a.b": is("no"), "c": is("z") }), None, false),
        (json!({ "a.b": is("no"), "c": is("z") }), Some("OR"), true),
        (json!({ "a.b": is("no"), "c": is("no") }), Some("OR"), false),
        (json!({ "a.b": lacks("z") }), None, true),
        (json!({ "a.b": lacks("y") }), None, false),
        (json!({ "missing": lacks("y") }), None, false),
    ] {
        let body = json!({ "Key": {}, "Expected": expected, "ConditionalOperator": operator });
        let Ok(Request::Write { write, .. }) = request("DeleteItem", body) else {
            panic!("{expected}")
        };
        assert_eq!(write.apply(Some(&stored())).is_ok(), holds, "{expected} {operator:?}");
    }
}

#[test]
fn only_a_local_index_fetches_attributes_from_its_table() {
    let read = |local, body: Json| {
        let (name, schema, included) = ("keys".to_owned(), schema(None), Some(Vec::new()));
        let index = Index { name, schema, local, included, throughput: None, backfilling: false };
        let Ok(Request::Scan { reading, .. }) = request("Scan", body) else { panic!("no scan") };
        let mut page = Page::of_index(&reading, &index.schema, &index).ok()?;
        page.push(stored());
        Some(page.finish()["Items"][0].take())
    };
    assert_eq!(read(true, json!({})), Some(json!({ "pk": { "S": "k" } })));
    assert_eq!(read(true, json!({ "AttributesToGet": ["c"] })), Some(json!({ "c": { "S": "z" } })));
    assert_eq!(read(false, json!({ "AttributesToGet": ["c"] })), None);
}
