//! The language of updates, return values, and blind writes.

use quorate_dynamodb::{Action, Edit, Error, Item, Json, Write, item_json};
use serde_json::json;

use crate::{assert_invalid, item, schema, with_values, write};

fn update(text: &str, values: &Json, returns: &str) -> Result<Write, Error> {
    let key = json!({ "pk": { "S": "p" } });
    let body = json!({ "Key": key, "UpdateExpression": text, "ReturnValues": returns });
    write("UpdateItem", with_values(body, values))
}

pub(crate) fn apply(text: &str, values: &Json, old: Option<&Item>) -> Result<Option<Item>, Error> {
    let write = update(text, values, "NONE")?;
    assert_eq!(write, postcard::from_bytes(&postcard::to_vec(&write).unwrap()).unwrap());
    write.key(&schema(None))?;
    write.apply(old)
}

fn old() -> Item {
    item(json!({ "pk": "p", "n": 5, "l": [0, 1, 2], "m": { "a": 1 }, "s": { "SS": ["a", "b"] } }))
}

#[test]
fn updates_have_the_documented_results() {
    let nines = "9".repeat(38);
    // The last column holds the changed attributes, with null for a removed attribute.
    for (text, values, changed) in [
        ("SET a = :0, n = :1", json!(["x", 6]), json!({ "a": "x", "n": 6 })),
        ("set n = m, m = n", json!([]), json!({ "n": { "a": 1 }, "m": 5 })),
        ("REMOVE n SET a = n", json!([]), json!({ "n": null, "a": 5 })),
        ("SET n = (n - :0)", json!([5.1]), json!({ "n": -0.1 })),
        ("SET n = :0 - :1", json!([{ "N": "1e38" }, 1]), json!({ "n": { "N": nines } })),
        ("SET a = if_not_exists(a, :0) + n", json!([1]), json!({ "a": 6 })),
        ("SET n = if_not_exists(n, absent)", json!([]), json!({})),
        ("SET l = list_append(:0, l)", json!([[9]]), json!({ "l": [9, 0, 1, 2] })),
        ("SET l[9] = :0, l[3] = :1", json!([9, 3]), json!({ "l": [0, 1, 2, 3, 9] })),
        ("REMOVE l[0], l[1], l[7]", json!([]), json!({ "l": [2] })),
        ("REMOVE l[0], l[3] SET l[2] = :0, l[4] = :0", json!([9]), json!({ "l": [1, 9, 9] })),
        ("SET m.b = :0 REMOVE m.a, m.c", json!([2]), json!({ "m": { "b": 2 } })),
        ("ADD n :0, a :0, m.a :0", json!([2]), json!({ "n": 7, "a": 2, "m": { "a": 3 } })),
        ("ADD s :0", json!([{ "SS": ["b", "c"] }]), json!({ "s": { "SS": ["a", "b", "c"] } })),
        ("DELETE s :0, a :0", json!([{ "SS": ["b", "c"] }]), json!({ "s": { "SS": ["a"] } })),
        ("DELETE s :0", json!([{ "SS": ["a", "b"] }]), json!({ "s": null })),
    ] {
        let mut expected = old();
        expected.extend(item(changed));
        expected.retain(|_, value| value.type_name() != "NULL");
        assert_eq!(apply(text, &values, Some(&old())), Ok(Some(expected)), "{text}");
    }
}

#[test]
fn invalid_updates_are_rejected() {
    let deep = (1..32).fold(json!(1), |inner, _| json!([inner]));
    for (text, values, part) in [
        ("SET a = n SET b = n", json!([]), "SET appears twice"),
        ("SET a = n + n + n", json!([]), "syntax error at \"+\""),
        ("SET a = size(l)", json!([]), "no function"),
        ("SET a = if_not_exists(:0, n)", json!([1]), "must be a path"),
        ("ADD a n", json!([]), "placeholder of a value"),
        ("SET m = n REMOVE m.a", json!([]), "overlaps"),
        ("REMOVE m.a, m", json!([]), "overlaps"),
        ("REMOVE m.a, m[0]", json!([]), "conflicts"),
        ("REMOVE pk", json!([]), "key attribute"),
        ("SET a = absent", json!([]), "does not exist"),
        ("SET absent.a = n", json!([]), "needs a map"),
        ("REMOVE m[0]", json!([]), "needs a list"),
        ("SET a = n + :0", json!(["x"]), "type S"),
        ("SET a = n + l", json!([]), "type L"),
        ("SET a = list_append(l, m)", json!([]), "type M"),
        ("ADD l :0", json!([[1]]), "type L"),
        ("ADD s :0", json!([{ "NS": ["1"] }]), "same type"),
        ("DELETE s :0", json!(["a"]), "type S"),
        ("DELETE n :0", json!([{ "NS": ["5"] }]), "same type"),
        ("ADD n :0", json!([{ "N": "1e38" }]), "significant digits"),
        ("SET a = :0 + :0", json!([{ "N": "9e125" }]), "overflow"),
        ("SET m.a = :0", json!([deep]), "nested too deeply"),
        ("SET m.a = :0, m.b = :0", json!(["x".repeat(300_000)]), "item size"),
    ] {
        assert_invalid(apply(text, &values, Some(&old())), part);
    }
    let blind = update("SET a = :0, b = :0", &json!(["x".repeat(300_000)]), "NONE");
    assert_invalid(blind, "item size");
}

#[test]
fn only_updates_that_store_something_create_an_item() {
    assert_eq!(apply("REMOVE a, b.c DELETE s :0", &json!([{ "NS": ["1"] }]), None), Ok(None));
    assert_eq!(apply("ADD a :0", &json!([1]), None), Ok(Some(item(json!({ "pk": "p", "a": 1 })))));
    let empty = write("UpdateItem", json!({ "Key": { "pk": { "S": "p" } } })).unwrap();
    assert_eq!(empty.apply(None), Ok(Some(item(json!({ "pk": "p" })))));
}

#[test]
fn responses_contain_the_requested_attributes() {
    let attributes = |item: &Item| json!({ "Attributes": item_json(item) });
    let text = "SET l[1] = :0, a = :0 REMOVE n";
    let new = apply(text, &json!([9]), Some(&old())).unwrap().unwrap();
    for (returns, expected) in [
        ("NONE", json!({})),
        ("ALL_OLD", attributes(&old())),
        ("ALL_NEW", attributes(&new)),
        ("UPDATED_OLD", attributes(&item(json!({ "l": [1], "n": 5 })))),
        ("UPDATED_NEW", attributes(&item(json!({ "l": [9], "a": 9 })))),
    ] {
        let write = update(text, &json!([9]), returns).unwrap();
        assert_eq!(write.response(Some(&old()), Some(&new)), expected, "{returns}");
        assert_eq!(write.response(None, None), json!({}));
    }
}

#[test]
fn blind_updates_become_edits() {
    let edits = |write: &Write| match &write.action {
        Action::Update(_, update) => update.edits(),
        other => panic!("{other:?} is no update"),
    };
    let (text, values) = ("SET a = :0 REMOVE b ADD c :0 DELETE d :0", json!([{ "NS": ["1"] }]));
    let set = || item(json!({ "v": values[0] }))["v"].clone();
    let blind = update(text, &values, "NONE").unwrap();
    assert_eq!(blind.needs_old_item(), None);
    let expected = [
        Edit::Set("a".into(), set()),
        Edit::Remove("b".into()),
        Edit::Add("c".into(), set()),
        Edit::Delete("d".into(), set()),
    ];
    assert_eq!(edits(&blind).unwrap(), expected);
    let returning = update(text, &values, "ALL_OLD").unwrap();
    assert_eq!(returning.needs_old_item().unwrap(), "ReturnValues=ALL_OLD");
    for (text, part) in [
        ("ADD a :0", "ADD on a number"),
        ("SET a.b = :0", "SET with a nested path"),
        ("SET a = :0 REMOVE l[0]", "REMOVE with a nested path"),
        ("SET a = :0, b = c", "SET from another attribute"),
        ("SET a = a + :0", "SET with +"),
        ("SET a = if_not_exists(a, :0)", "if_not_exists"),
        ("SET a = :0, l = list_append(l, l)", "list_append"),
    ] {
        let write = update(text, &json!([1]), "NONE").unwrap();
        assert_eq!((write.needs_old_item().as_deref(), edits(&write)), (Some(part), None));
    }
}
