//! Parameters of requests, and their errors.

use quorate_dynamodb::{Description, Error, Json, KeyType, Kind, Request, parse, table_arn};
use serde_json::json;

use crate::{assert_invalid, request, schema, try_item};

fn raw(operation: &str, body: Json) -> Result<Request, Error> {
    parse(operation, body.to_string().as_bytes())
}

fn create(more: Json) -> Result<Request, Error> {
    let mut body = json!({
        "KeySchema": [{ "AttributeName": "pk", "KeyType": "HASH" }],
        "AttributeDefinitions": [{ "AttributeName": "pk", "AttributeType": "S" }],
        "BillingMode": "PAY_PER_REQUEST",
    });
    body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    request("CreateTable", body)
}

#[test]
fn unsupported_parameters_are_rejected_by_name() {
    assert_invalid(request("Scan", json!({ "Limt": 1 })), "\"Limt\"");
    for (name, value) in [
        ("StreamSpecification", json!({ "StreamEnabled": true, "StreamViewType": "KEYS_ONLY" })),
        ("SSESpecification", json!({ "Enabled": true })),
        ("DeletionProtectionEnabled", json!(true)),
        ("TableClass", json!("STANDARD_INFREQUENT_ACCESS")),
        ("WarmThroughput", json!({})),
    ] {
        assert_invalid(create(json!({ name: value })), name);
    }
    let error = parse("TransactWriteItems", b"{}").unwrap_err();
    assert!(error.kind == Kind::UnknownOperation && error.message.contains("TransactWriteItems"));
}

#[test]
fn disabled_features_and_null_parameters_are_accepted() {
    let created = create(json!({
        "StreamSpecification": { "StreamEnabled": false },
        "SSESpecification": { "Enabled": false },
        "DeletionProtectionEnabled": false,
        "GlobalSecondaryIndexes": null,
        "Tags": [{ "Key": "quorate:kind", "Value": "conditional" }],
    }));
    let tags = [("quorate:kind".to_owned(), "conditional".to_owned())].into();
    let (table, schema) = ("carts".to_owned(), schema(None));
    assert_eq!(
        created,
        Ok(Request::CreateTable { table, schema, indexes: Vec::new(), throughput: None, tags })
    );
}

#[test]
fn invalid_parameters_are_rejected() {
    let tag = |key: &str| json!({ "Key": key, "Value": "" });
    for (more, part) in [
        (json!({ "BillingMode": null }), "ProvisionedThroughput"),
        (json!({ "KeySchema": [] }), "HASH key"),
        (json!({ "AttributeDefinitions": [] }), "missing in AttributeDefinitions"),
        (json!({ "Tags": [tag("a"), tag("a")] }), "twice"),
        (json!({ "Tags": [tag("a*")] }), "is invalid"),
        (json!({ "Tags": [tag("aws:a")] }), "reserved"),
    ] {
        assert_invalid(create(more), part);
    }
    for (operation, body, part) in [
        ("GetItem", json!({}), "Key is missing"),
        ("PutItem", json!({ "Item": {}, "ReturnValues": "ALL_NEW" }), "needs UpdateItem"),
        ("Scan", json!({ "Limit": 0 }), "Limit must be from 1"),
        ("Scan", json!({ "Segment": 0 }), "needs both"),
        ("Scan", json!({ "Segment": 2, "TotalSegments": 2 }), "must be below"),
        ("Scan", json!({ "Select": "COUNT", "ProjectionExpression": "a" }), "contradicts"),
        ("Scan", json!({ "ExpressionAttributeNames": {} }), "is empty"),
    ] {
        assert_invalid(request(operation, body), part);
    }
}

#[test]
fn errors_of_values_have_their_type_and_omit_the_value() {
    for (value, kind) in [
        (json!({}), Kind::Validation),
        (json!({ "S": "secret", "N": "1" }), Kind::Validation),
        (json!({ "N": "secret" }), Kind::Validation),
        (json!({ "SS": ["secret", "secret"] }), Kind::Validation),
        (json!({ "NS": ["1", "1.0"] }), Kind::Validation),
        (json!({ "BS": [] }), Kind::Validation),
        (json!({ "NULL": false }), Kind::Validation),
        (json!({ "M": { "": { "S": "secret" } } }), Kind::Validation),
        (json!("secret"), Kind::Serialization),
        (json!({ "N": 1 }), Kind::Serialization),
        (json!({ "B": "secret" }), Kind::Serialization),
        (json!({ "BOOL": "secret" }), Kind::Serialization),
    ] {
        let error = try_item(json!({ "a\n".repeat(1000): value })).unwrap_err();
        assert_eq!(error.kind, kind, "{error}");
        assert!(!error.message.contains("secret") && !error.message.contains('\n'), "{error}");
        assert!(error.message.len() < 250, "{error}");
    }
    for body in ["", "[]", "{\"TableName\": 1}", "{} x", &"[".repeat(100_000)] {
        assert_eq!(parse("Scan", body.as_bytes()).unwrap_err().kind, Kind::Serialization);
    }
}

#[test]
fn batches_have_limits_and_no_duplicate_keys() {
    let key = |n: usize| json!({ "pk": { "N": n.to_string() } });
    let keys = |count| (0..count).map(key).collect::<Json>();
    let get = |keys: Json| {
        let table = json!({ "Keys": keys, "ConsistentRead": true });
        raw("BatchGetItem", json!({ "RequestItems": { "carts": table } }))
    };
    let Ok(Request::BatchGet { tables, .. }) = get(keys(100)) else { panic!("no batch") };
    assert_eq!(tables[0].settings, json!({ "ConsistentRead": true }));
    assert_invalid(get(keys(101)), "more than 100");
    assert_invalid(get(keys(0)), "no request");
    assert_invalid(get(json!([key(1), { "pk": { "N": "1.0" } }])), "duplicates");

    let write = |a: usize, b: usize| {
        let put = json!({ "PutRequest": { "Item": key(1) } });
        let delete = json!({ "DeleteRequest": { "Key": key(1) } });
        raw(
            "BatchWriteItem",
            json!({ "RequestItems": { "one": vec![put; a], "two": vec![delete; b] } }),
        )
    };
    assert!(matches!(write(20, 5), Ok(Request::BatchWrite { writes, .. }) if writes.len() == 25));
    assert_invalid(write(20, 6), "more than 25");
}

#[test]
fn the_arn_of_a_description_names_the_table() {
    let description = Description {
        indexes: &[],
        name: "carts",
        id: "id".to_owned(),
        schema: &schema(Some(KeyType::N)),
        created_ms: 1500,
        throughput: None,
        status: "ACTIVE",
        items: 0,
        bytes: 0,
    };
    let json = description.to_json();
    assert_eq!(json["KeySchema"][1], json!({ "AttributeName": "sk", "KeyType": "RANGE" }));
    assert_eq!(json["CreationDateTime"], 1.5);
    let (arn, table) = (&json["TableArn"], || "carts".to_owned());
    assert_eq!(arn, "arn:aws:dynamodb:quorate:000000000000:table/carts");
    let tags = |arn: &Json| raw("ListTagsOfResource", json!({ "ResourceArn": arn }));
    assert_eq!(tags(arn), Ok(Request::ListTags { table: table() }));
    assert_invalid(tags(&"carts".into()), "not the ARN");
    assert_invalid(tags(&table_arn("carts/index/a").into()), "is invalid");
    let described = raw("DescribeTable", json!({ "TableName": arn }));
    assert_eq!(described, Ok(Request::DescribeTable { table: table() }));
}
