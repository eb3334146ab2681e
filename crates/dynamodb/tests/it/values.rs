//! Numbers, sizes, keys, and the two stored formats.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use quorate_dynamodb::{KeyType, Number, Value, item_bytes, item_json};
use serde_json::json;

use crate::{assert_invalid, item, schema, try_item};

fn number(text: &str) -> Number {
    text.parse().unwrap()
}

fn range_key(text: &str) -> Vec<u8> {
    schema(Some(KeyType::N)).key(&item(json!({ "pk": "p", "sk": { "N": text } }))).unwrap().range
}

#[test]
fn numbers_are_normalized() {
    for (text, normal) in [
        ("007", "7"),
        ("+1.500", "1.5"),
        ("-.05", "-0.05"),
        ("5.", "5"),
        ("1.2E+3", "1200"),
        ("1200e-5", "0.012"),
        ("-0.0", "0"),
        ("0e999999999999999999999", "0"),
        (&format!("0.{}1e401", "0".repeat(400)), "1"),
        ("1e125", &format!("1{}", "0".repeat(125))),
        ("-1e-130", &format!("-0.{}1", "0".repeat(129))),
        (&"9".repeat(38), &"9".repeat(38)),
    ] {
        assert_eq!(number(text).to_string(), normal);
    }
}

#[test]
fn invalid_numbers_are_rejected() {
    for text in ["", ".", "-", "e5", "1e", "1e+", " 1", "1 ", "NaN", "0x1", "1.2.3", "--1", "1e+-1"]
    {
        assert_invalid(text.parse::<Number>(), "not numeric");
    }
    for (text, part) in [
        ("1e126", "overflow"),
        ("1e999999999", "overflow"),
        ("1e99999999999999999999999", "overflow"),
        ("0.9e-130", "underflow"),
        (&"1".repeat(39), "significant digits"),
        (&format!("1{}1", "0".repeat(100_000)), "significant digits"),
    ] {
        assert_invalid(text.parse::<Number>(), part);
    }
}

#[test]
fn floor_rounds_down() {
    for (text, floor) in [
        ("1700000000.9", Some(1_700_000_000)),
        ("17e8", Some(1_700_000_000)),
        ("-1.5", Some(-2)),
        ("1e-130", Some(0)),
        ("-1e-130", Some(-1)),
        ("9223372036854775808", None),
        ("1e125", None),
    ] {
        assert_eq!(number(text).floor_i64(), floor, "{text}");
    }
}

#[test]
fn sizes_follow_the_documentation() {
    for (plain, bytes) in [
        (json!({ "shirt-color": "R", "shirt-size": "M" }), 23),
        (json!({ "a": "é", "b": { "B": "AAEC" } }), 7),
        (json!({ "a": 12300, "b": null, "c": true }), 8),
        (json!({ "a": [], "b": {} }), 8),
        (json!({ "a": ["x"], "b": { "k": "x" } }), 13),
    ] {
        assert_eq!(item_bytes(&item(plain)), bytes);
    }
    let sized = |bytes: usize| try_item(json!({ "a": { "S": "x".repeat(bytes - 1) } }));
    assert!(sized(409_600).is_ok());
    assert_invalid(sized(409_601), "item size");
    let nested = |depth| (1..depth).fold(json!({ "S": "" }), |inner, _| json!({ "L": [inner] }));
    assert!(try_item(json!({ "a": nested(32) })).is_ok());
    assert_invalid(try_item(json!({ "a": nested(33) })), "nested too deeply");
}

#[test]
fn sets_split_into_elements_and_back() {
    let sets = json!({ "a": { "SS": ["b", ""] }, "b": { "NS": ["2"] }, "c": { "BS": ["AA=="] } });
    for set in item(sets).into_values() {
        let mut elements = set.elements().unwrap();
        elements.push(Value::Null);
        assert_eq!(Value::set_of(elements), Some(set));
    }
    assert_eq!(Value::set_of(vec![]), None);
    assert_eq!(Value::L(vec![]).elements(), None);
}

#[test]
fn keys_must_match_the_schema() {
    let key = |plain| schema(Some(KeyType::S)).key(&item(plain));
    assert!(key(json!({ "pk": "p".repeat(2048), "sk": "s".repeat(1024) })).is_ok());
    for (plain, part) in [
        (json!({ "pk": "p" }), "\"sk\" is missing"),
        (json!({ "pk": "p", "sk": "s", "a": 1 }), "\"a\" is not a key attribute"),
        (json!({ "pk": 1, "sk": "s" }), "must have type S"),
        (json!({ "pk": "p", "sk": "" }), "must not be empty"),
        (json!({ "pk": "p".repeat(2049), "sk": "s" }), "2048 bytes"),
        (json!({ "pk": "p", "sk": "s".repeat(1025) }), "1024 bytes"),
    ] {
        assert_invalid(key(plain), part);
    }
}

/// If this test fails, existing tables become unreadable.
#[test]
fn the_stored_formats_do_not_change() {
    let values: [(_, &[u8]); 11] = [
        (json!("hi"), &[0, 2, b'h', b'i']),
        (json!(-1.5), &[1, 29, 1]),
        (json!(1000), &[1, 2, 6]),
        (json!({ "B": "AP8=" }), &[2, 2, 0, 255]),
        (json!(true), &[3, 1]),
        (json!(null), &[4]),
        (json!([null, 0]), &[5, 2, 4, 1, 0, 0]),
        (json!({ "k": null }), &[6, 1, 1, b'k', 4]),
        (json!({ "SS": ["b", "a"] }), &[7, 2, 1, b'a', 1, b'b']),
        (json!({ "NS": ["10", "9"] }), &[8, 2, 18, 0, 2, 2]),
        (json!({ "BS": ["/w=="] }), &[9, 1, 1, 255]),
    ];
    for (plain, bytes) in values {
        let value = &item(json!({ "a": plain }))["a"];
        assert_eq!(postcard::to_vec(value).unwrap(), bytes, "{value:?}");
        assert_eq!(&postcard::from_bytes::<Value>(bytes).unwrap(), value);
    }
    let keys: [(_, &[u8]); 5] = [
        ("-123", &[1, 123, 242, 224, 255]),
        ("0", &[2]),
        ("1e-130", &[3, 0, 11]),
        ("123", &[3, 132, 13, 31]),
        ("9.9e125", &[3, 255, 100]),
    ];
    for (text, bytes) in keys {
        assert_eq!(range_key(text), bytes, "{text}");
    }
}

/// Few different digits and exponents, so that many numbers share a prefix.
const NUMBER: &str = "-?[019]\\.[019]{0,4}([0-9]{33})?(e-1|e1|e125|e-90)?";

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn key_bytes_sort_as_numbers_do(a in NUMBER, b in NUMBER) {
        let order = number(&a).cmp(&number(&b));
        assert_eq!(range_key(&a).cmp(&range_key(&b)), order);
        let (x, y) = (a.parse::<f64>().unwrap(), b.parse::<f64>().unwrap());
        assert!(x == y || x.partial_cmp(&y) == Some(order));
    }

    #[test]
    fn equal_values_have_equal_bytes(n in any::<i64>(), exponent in -99..99, zeros in 0..50usize) {
        let short = format!("{n}e{exponent}");
        let long = format!("{n}{}.0E{}", "0".repeat(zeros), exponent - zeros as i32);
        let a = item(json!({ "a": { "NS": [short, "1e125"] } }));
        let b = item(json!({ "a": { "NS": ["10e124", long] } }));
        let bytes = postcard::to_vec(&a).unwrap();
        assert_eq!(bytes, postcard::to_vec(&b).unwrap());
        assert_eq!(a, postcard::from_bytes(&bytes).unwrap());
        assert_eq!(a, try_item(item_json(&a)).unwrap());
    }

    #[test]
    fn sums_equal_those_of_integers(a in any::<i32>(), b in any::<i32>(), shift in 0..28u32) {
        let high = format!("{a}e{}", shift as i32 - 9);
        let values = json!([{ "N": high }, { "N": format!("{b}e-9") }]);
        let (a, b) = (i128::from(a) * 10i128.pow(shift), i128::from(b));
        let new = crate::updates::apply("SET a = :0 + :1, b = :1 - :0", &values, None);
        let new = new.unwrap().unwrap();
        assert_eq!(new["a"], Value::N(number(&format!("{}e-9", a + b))));
        assert_eq!(new["b"], Value::N(number(&format!("{}e-9", b - a))));
    }
}
