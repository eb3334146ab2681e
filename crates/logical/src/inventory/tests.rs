use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;

use super::expression::mean_the_same;
use super::*;

fn described(first: Value, second: Value) -> Vec<String> {
    let [first, second] = [(15, first), (18, second)]
        .map(|(major, rows)| Inventory::new(major, serde_json::from_value(rows).unwrap()).unwrap());
    differences(&first, &second).iter().map(|it| it.describe("A", "B")).collect()
}

#[test]
fn each_difference_is_named_once() {
    let first = json!([
        ["table", "s.gone", "", {}],
        ["column", "id", "s.gone", {}],
        ["table", "s.t", "", {"column order": "a, b", "grants": "INSERT to x, SELECT to x"}],
        ["column", "a", "s.t", {"type": "integer", "default": null}],
        ["column", "b", "s.t", {}],
        ["index", "t_a_idx", "s.t", {"definition": "btree (a)"}],
        ["function", "s.f()", "", {"body": "1"}],
    ]);
    let second = json!([
        ["table", "s.t", "", {"column order": "a", "grants": "SELECT to x", "grants of MAINTAIN": "x"}],
        ["column", "a", "s.t", {"type": "bigint", "default": "0"}],
        ["index", "by_a", "s.t", {"definition": "btree (a)"}],
        ["unique index", "one_a", "s.t", {"definition": "btree (a)"}],
        ["function", "s.f()", "", {"body": "2"}],
    ]);
    let expected = [
        "function s.f() differs in its body between A and B",
        "B lacks table s.gone",
        "table s.t grants INSERT to x only on A",
        "column a of s.t differs in its default: none on A, and 0 on B",
        "column a of s.t differs in its type: integer on A, and bigint on B",
        "B lacks column b of s.t",
        "index t_a_idx of s.t has the name by_a on B",
        "only B has unique index one_a of s.t",
    ];
    assert_eq!(described(first, second), expected);
}

#[test]
fn the_order_of_the_same_columns_counts() {
    let table = |order: &str| json!([["table", "s.t", "", {"column order": order}]]);
    let expected = ["table s.t differs in its column order: a, b on A, and b, a on B"];
    assert_eq!(described(table("a, b"), table("b, a")), expected);
}

#[test]
fn a_new_keyword_is_the_same_name() {
    let table = |name: &str| json!([["table", "s.t", "", {"column order": name}], ["column", name, "s.t", {}]]);
    assert_eq!(described(table("json"), table("\"json\"")), [""; 0]);
    assert_eq!(described(table("json"), table("\"Json\"")).len(), 2);
}

#[test]
fn a_restore_does_not_change_an_expression() {
    let restored = [
        (
            "s::text = ANY (ARRAY['a'::character varying, 'b'::character varying]::text[])",
            "s::text = ANY (ARRAY['a'::character varying::text, 'b'::character varying::text])",
        ),
        ("n = ANY (ARRAY[1, 2]::numeric[])", "n = ANY (ARRAY[1::numeric, 2::numeric])"),
        ("SELECT 1 AS a UNION SELECT 'x'::text", "SELECT 1 AS a UNION SELECT 'x'::text AS text"),
    ];
    for (before, after) in restored {
        assert!(mean_the_same(before, after, true), "{before}");
    }
    let (old, new) = (" SELECT t.a\n   FROM s.t;", " SELECT a\n   FROM s.t;");
    assert!(mean_the_same(old, new, false));
    assert!(!mean_the_same(old, new, true));
}

#[test]
fn a_change_of_an_expression_counts() {
    let changed = [
        ("a > 1", "a >= 1"),
        ("a > 1.5", "a > 2.5"),
        ("(a OR b) AND c", "a OR b AND c"),
        ("a::integer", "a::bigint"),
        ("a[1]::integer", "a[1]::bigint"),
        ("'a b'::text", "'a  b'::text"),
        ("'x.a'::text", "'y.a'::text"),
        ("ARRAY['a'::text, 'b'::text]", "ARRAY['a'::text, 'c'::text]"),
        ("ARRAY[a]::text[] IS NULL", "ARRAY[a]::text[] IS NOT NULL"),
        ("f(ARRAY[a]::text[]) + b", "f(ARRAY[a]::text[]) + c"),
    ];
    for (before, after) in changed {
        assert!(!mean_the_same(before, after, false), "{before}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1), cases: 2000, ..Default::default()
    })]

    #[test]
    fn any_text_is_itself_and_no_longer_one(text in r#"(ARRAY|AS|::|text|[\[\]().,' "aé1]){0,24}"#) {
        prop_assert!(mean_the_same(&text, &text, true));
        let longer = format!("1 + {text}");
        prop_assert!(!mean_the_same(&text, &longer, false));
    }
}

#[test]
fn a_type_that_has_become_a_keyword_is_the_same() {
    let function = |argument: &str| json!([["function", format!("s.f({argument})"), "", {}]]);
    assert_eq!(described(function("pg_catalog.json"), function("json")), [""; 0]);
    assert_eq!(described(function("s.json"), function("json")).len(), 2);
}
