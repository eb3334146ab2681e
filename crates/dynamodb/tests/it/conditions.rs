//! The language of conditions and filters.

use quorate_dynamodb::{Error, Item, Json, Kind, Write, item_json};
use serde_json::json;

use crate::{assert_invalid, item, with_values, write};

fn conditional(text: &str, values: &Json) -> Result<Write, Error> {
    let body = json!({ "Key": { "pk": { "S": "p" } }, "ConditionExpression": text });
    write("DeleteItem", with_values(body, values))
}

fn bicycle() -> Item {
    item(json!({
        "Price": 500, "Brand": "Company é𝄞", "Stock": null, "Clip": { "B": "AIAB" },
        "Color": { "SS": ["Red", "Black"] }, "Related": [341, { "a": 1 }],
        "Reviews": { "OneStar": ["bad"] },
    }))
}

#[test]
fn conditions_have_the_documented_results() {
    for (text, values, holds) in [
        ("Price = :0", json!([{ "N": "5e2" }]), true),
        ("Price = :0", json!(["500"]), false),
        ("Price <> :0", json!(["500"]), true),
        ("absent <> gone", json!([]), true),
        ("absent = gone", json!([]), false),
        ("Price < :0 OR Price > :0", json!([500]), false),
        ("Price <= :0 and :0 >= Price", json!([500]), true),
        ("Price < :0 AND Price > :1", json!([1000, 99]), true),
        ("Price < :0 OR Price >= :0", json!(["x"]), false),
        ("Clip > :0", json!([{ "B": "AH8=" }]), true),
        ("Price BETWEEN :0 AND :1", json!([500, 600]), true),
        ("Price BETWEEN :0 AND :1", json!([400, 500]), true),
        ("Price BETWEEN :0 AND :1", json!([1, 499]), false),
        ("Price IN (:0, absent, :1)", json!(["x", 500]), true),
        ("absent IN (gone)", json!([]), false),
        ("Color = :0", json!([{ "SS": ["Black", "Red"] }]), true),
        ("attribute_exists(Reviews.OneStar[0])", json!([]), true),
        ("attribute_exists(Stock)", json!([]), true),
        ("attribute_not_exists(Reviews[0])", json!([]), true),
        ("attribute_type(Stock, :0)", json!(["NULL"]), true),
        ("attribute_type(Color, :0)", json!(["S"]), false),
        ("begins_with(Brand, :0)", json!(["Comp"]), true),
        ("begins_with(Price, :0)", json!(["5"]), false),
        ("contains(Brand, :0)", json!(["pany"]), true),
        ("contains(Clip, :0)", json!([{ "B": "gAE=" }]), true),
        ("contains(Color, :0)", json!(["Re"]), false),
        ("contains(Related, :0)", json!([{ "a": 1 }]), true),
        ("size(Brand) = :0", json!([11]), true),
        ("size(Color) = size(Related)", json!([]), true),
        ("size(Price) >= :0", json!([0]), false),
        ("Price = :0 OR Price = :1 AND Price = :1", json!([500, 1]), true),
        ("(Price = :0 OR Price = :1) AND Price = :1", json!([500, 1]), false),
        ("NOT Price = :0 AND Price = :0", json!([1]), false),
        ("not not ((Price) = (:0))", json!([500]), true),
    ] {
        let result = conditional(text, &values).expect(text).apply(Some(&bicycle()));
        let expected = if holds { Ok(None) } else { Err(Kind::ConditionalCheckFailed) };
        assert_eq!(result.map_err(|error| error.kind), expected, "{text}");
    }
}

#[test]
fn invalid_conditions_are_rejected() {
    let list = |operands| format!("a IN ({})", vec![":0"; operands].join(","));
    assert!(conditional(&list(100), &json!([1])).is_ok());
    for (text, values, part) in [
        (" ", json!([]), "empty"),
        ("a", json!([]), "syntax error at the end"),
        ("a != b", json!([]), "syntax error at \"!\""),
        ("a = 1", json!([]), "syntax error at \"1\""),
        ("a = b c", json!([]), "syntax error at \"c\""),
        ("_a = b", json!([]), "syntax error"),
        ("a[99999999999] = b", json!([]), "list index"),
        ("(a = b", json!([]), "has no"),
        ("((a = b))", json!([]), "redundant parentheses"),
        ("a.Name = b", json!([]), "\"Name\" is a reserved word"),
        ("#a = b", json!([]), "add it to ExpressionAttributeNames"),
        ("a = :0", json!([]), "add it to ExpressionAttributeValues"),
        ("a = b", json!([1]), "\":0\" is unused"),
        ("a = a", json!([]), "distinct"),
        ("a < :0", json!([[]]), "type L"),
        ("a BETWEEN :0 AND :1", json!([2, 1]), "swap"),
        ("a BETWEEN :0 AND :1", json!([1, "x"]), "same type"),
        ("begins_with(a, :0)", json!([1]), "type N"),
        ("attribute_type(a, :0)", json!(["X"]), "one of these strings"),
        ("attribute_exists(:0)", json!([1]), "must be a path"),
        ("contains(a)", json!([]), "must be 2, not 1"),
        ("Contains(a, b)", json!([]), "no function"),
        ("size(a)", json!([]), "syntax error"),
        ("size(size(a)) = b", json!([]), "type N"),
        ("a = attribute_exists(b)", json!([]), "cannot be an operand"),
        (&list(101), json!([1]), "at most 100"),
        (&list(6), json!(["x".repeat(400_000)]), "expand to more than"),
        (&format!("a{} = b", ".a".repeat(32)), json!([]), "32 nesting levels"),
        (&format!("{:4097}", "a = b"), json!([]), "4096 bytes"),
        (&format!("{}a = b", "NOT ".repeat(300)), json!([]), "at most 300"),
        (&"(".repeat(4000), json!([]), "nested too deeply"),
    ] {
        assert_invalid(conditional(text, &values), part);
    }
}

#[test]
fn the_deepest_conditions_fit_half_of_a_default_stack() {
    let run = || {
        for text in [
            format!("{}a<b{}", "a<b or (".repeat(149), ")".repeat(149)),
            format!("{}a<b{}", "not not (".repeat(149), ")".repeat(149)),
        ] {
            let write = conditional(&text, &json!([])).unwrap();
            let bytes = postcard::to_vec(&write).unwrap();
            assert_eq!(postcard::from_bytes::<Write>(&bytes).unwrap(), write);
            assert!(write.apply(None).is_err());
        }
        let sizes = format!("a<{}b{}", "size(".repeat(160), ")".repeat(160));
        assert_invalid(conditional(&sizes, &json!([])), "type N");
    };
    std::thread::Builder::new().stack_size(1 << 20).spawn(run).unwrap().join().unwrap();
}

#[test]
fn a_failed_condition_returns_the_item_only_on_request() {
    let mut write = conditional("attribute_not_exists(Price)", &json!([])).unwrap();
    assert_eq!(write.apply(None), Ok(None));
    assert_eq!(write.apply(Some(&bicycle())).unwrap_err().item, None);
    write.returns_on_failure = true;
    let error = write.apply(Some(&bicycle())).unwrap_err();
    let json = error.to_json();
    assert_eq!(json["__type"], "com.amazonaws.dynamodb.v20120810#ConditionalCheckFailedException");
    assert_eq!(json["Item"], item_json(&bicycle()));
    assert_eq!(error, postcard::from_bytes(&postcard::to_vec(&error).unwrap()).unwrap());
}
