//! The target `dynamodb`: properties of requests to quorum tables that must hold for any input.

use std::ops::Bound::{Excluded, Included};

use quorate_dynamodb::{
    Action, Edit, Error, Item, Json, KeyAttribute, KeyType, Number, Page, Reading, Request, Schema,
    Secret, Signed, Span, Value, Write, check_item, item_json, parse, parse_row, row_json, sign,
};
use serde_json::json;

use crate::knob;

/// The meaning of an input's text.
#[derive(Clone, Copy)]
enum Form {
    /// The body of this operation.
    Body(&'static str),
    /// An expression: the operation and the parameter. `:n` stands for the value of `n` in
    /// [`stored`], and so on.
    Expression(&'static str, &'static str),
    /// Two numbers, separated by a space.
    Numbers,
    /// The headers `x-amz-date` and `authorization`, on one line each.
    Headers,
    /// A line of a backup.
    Row,
}

/// The first byte of an input selects a form. Each form has a seed.
const FORMS: [(Form, &str); 23] = [
    (
        Form::Expression("UpdateItem", "UpdateExpression"),
        "SET a = :m REMOVE b ADD ss :ss DELETE ns :ns",
    ),
    (
        Form::Expression("UpdateItem", "UpdateExpression"),
        "SET l[7] = list_append(l, :l), m.a = if_not_exists(#a, :n) - n REMOVE l[0] ADD n :n",
    ),
    (
        Form::Expression("DeleteItem", "ConditionExpression"),
        "NOT (n BETWEEN :n AND size(s) OR m.a IN (:s, l[1])) AND contains(b, :b)",
    ),
    (Form::Expression("Scan", "FilterExpression"), "attribute_exists(#a) or begins_with(s, :s)"),
    (Form::Expression("Scan", "ProjectionExpression"), "m.a, l[1].a, l[0], #a"),
    (Form::Expression("Query", "KeyConditionExpression"), "pk = :s AND begins_with(sk, :b)"),
    (Form::Numbers, "-12.50e3 9.9999999999999999999999999999999999999E+40"),
    (
        Form::Headers,
        "20240229T235958Z\nAWS4-HMAC-SHA256 Credential=k/20240229/r/dynamodb/aws4_request, \
         SignedHeaders=host;x-amz-target, Signature=00",
    ),
    (
        Form::Body("PutItem"),
        r#"{"TableName":"abc","ReturnValues":"ALL_OLD","Item":{"pk":{"S":"ab"},"sk":{"B":"/w=="},
            "a":{"L":[{"M":{"a":{"NULL":true}}},{"NS":["1","2e3"]},{"BOOL":false}]}}}"#,
    ),
    (
        Form::Body("UpdateItem"),
        r##"{"TableName":"abc","Key":{"pk":{"S":"ab"},"sk":{"B":"/w=="}},
            "ReturnValues":"UPDATED_NEW",
            "UpdateExpression":"ADD #a :v","ExpressionAttributeNames":{"#a":"ss"},
            "ExpressionAttributeValues":{":v":{"SS":["c"]}}}"##,
    ),
    (Form::Body("GetItem"), r#"{"TableName":"arn:a:dynamodb:::table/abc","Key":{"pk":{"S":"a"}}}"#),
    (
        Form::Body("Query"),
        r#"{"TableName":"abc","KeyConditionExpression":"pk=:p AND sk>:s","ScanIndexForward":false,
            "ExpressionAttributeValues":{":p":{"S":"ab"},":s":{"B":"AA=="}},"Limit":1,
            "ExclusiveStartKey":{"pk":{"S":"ab"},"sk":{"B":"AQ=="}}}"#,
    ),
    (Form::Body("Scan"), r#"{"TableName":"abc","Segment":1,"TotalSegments":2,"Select":"COUNT"}"#),
    (Form::Body("BatchGetItem"), r#"{"RequestItems":{"abc":{"Keys":[{"pk":{"N":"1"}}]}}}"#),
    (
        Form::Body("BatchWriteItem"),
        r#"{"RequestItems":{"abc":[{"DeleteRequest":{"Key":{}}},{"PutRequest":{"Item":{}}}]}}"#,
    ),
    (
        Form::Body("CreateTable"),
        r#"{"TableName":"abc","KeySchema":[{"AttributeName":"a","KeyType":"HASH"}],
            "AttributeDefinitions":[{"AttributeName":"a","AttributeType":"S"}],
            "BillingMode":"PAY_PER_REQUEST","Tags":[{"Key":"a","Value":""}]}"#,
    ),
    (
        Form::Body("UntagResource"),
        r#"{"ResourceArn":"arn:a:dynamodb:::table/abc","TagKeys":["a"]}"#,
    ),
    (
        Form::Body("UpdateTimeToLive"),
        r#"{"TableName":"abc","TimeToLiveSpecification":{"AttributeName":"a","Enabled":true}}"#,
    ),
    (
        Form::Body("UpdateItem"),
        r#"{"TableName":"abc","Key":{"pk":{"S":"ab"},"sk":{"B":"/w=="}},"ConditionalOperator":"OR",
            "AttributeUpdates":{"l":{"Action":"ADD","Value":{"L":[]}},"s":{"Action":"DELETE"}},
            "Expected":{"a":{"Exists":false},"n":{"ComparisonOperator":"LT","Value":{"N":"2"}}}}"#,
    ),
    (
        Form::Body("Query"),
        r#"{"TableName":"abc","AttributesToGet":["n"],"IndexName":"abc","KeyConditions":{
            "pk":{"ComparisonOperator":"EQ","AttributeValueList":[{"S":"ab"}]},
            "sk":{"ComparisonOperator":"BETWEEN","AttributeValueList":[{"B":"AA=="},{"B":"AQ=="}]}},
            "QueryFilter":{"s":{"ComparisonOperator":"NOT_NULL"}}}"#,
    ),
    (
        Form::Body("CreateTable"),
        r#"{"TableName":"abc","KeySchema":[{"AttributeName":"a","KeyType":"HASH"}],
            "AttributeDefinitions":[{"AttributeName":"a","AttributeType":"S"}],
            "BillingMode":"PAY_PER_REQUEST","GlobalSecondaryIndexes":[{"IndexName":"abc",
            "KeySchema":[{"AttributeName":"a","KeyType":"HASH"}],
            "Projection":{"ProjectionType":"INCLUDE","NonKeyAttributes":["b"]}}]}"#,
    ),
    (
        Form::Body("UpdateTable"),
        r#"{"TableName":"abc","GlobalSecondaryIndexUpdates":[{"Delete":{"IndexName":"abc"}}]}"#,
    ),
    (Form::Row, r#"{"Item":{"a":{"N":"1"}},"Siblings":[{"a":{"BS":["AA=="]}}]}"#),
];

/// Longest error message. One quote of 64 escaped characters takes up to 640 bytes.
const MESSAGE_MAX: usize = 1500;

/// The time of the seed with a signature.
const NOW: u64 = 1_709_251_198;

pub fn seeds() -> Vec<Vec<u8>> {
    FORMS.iter().zip(0u8..).map(|((_, text), form)| [&[form], text.as_bytes()].concat()).collect()
}

/// The input consists of a byte that selects one of [`FORMS`], and the text.
pub fn check(data: &[u8]) {
    if let Err(error) = run(data) {
        let message = &error.message;
        assert!(message.len() <= MESSAGE_MAX && !message.contains(char::is_control), "{message:?}");
        assert_eq!(error.status(), 400);
    }
}

fn run(mut data: &[u8]) -> Result<(), Error> {
    let (form, _) = FORMS[usize::from(knob(&mut data)) % FORMS.len()];
    let text = String::from_utf8_lossy(data);
    match form {
        Form::Body(operation) => request(parse(operation, data)?),
        Form::Expression(operation, parameter) => {
            request(parse(operation, body(operation, parameter, &text).to_string().as_bytes())?)
        }
        Form::Numbers => numbers(&text),
        Form::Headers => headers(data),
        Form::Row => {
            let row = parse_row(data)?;
            assert_eq!(parse_row(row_json(&row).to_string().as_bytes()), Ok(row));
            Ok(())
        }
    }
}

fn schema() -> Schema {
    let attribute = |name: &str, kind| KeyAttribute { name: name.to_owned(), kind };
    Schema { hash: attribute("pk", KeyType::S), range: Some(attribute("sk", KeyType::B)) }
}

/// The stored item that all requests run against.
fn stored() -> Json {
    json!({
        "pk": {"S": "ab"}, "sk": {"B": "/w=="}, "s": {"S": "ab"}, "n": {"N": "1.5"},
        "b": {"B": "Af8="}, "ss": {"SS": ["a", "b"]}, "ns": {"NS": ["1"]}, "bs": {"BS": [""]},
        "l": {"L": [{"NULL": true}, {"M": {"a": {"L": []}}}]}, "m": {"M": {"a": {"BOOL": true}}},
    })
}

fn item(json: Json) -> Item {
    let body = json!({ "TableName": "abc", "Item": json }).to_string();
    match parse("PutItem", body.as_bytes()) {
        Ok(Request::Write { write: Write { action: Action::Put(item), .. }, .. }) => item,
        other => panic!("{body} is no valid item: {other:?}"),
    }
}

/// Defines exactly the placeholders that the text uses.
fn body(operation: &str, parameter: &str, text: &str) -> Json {
    let stored = stored();
    let mut body = json!({ "TableName": "abc", parameter: text });
    if operation.ends_with("Item") {
        body["Key"] = json!({ "pk": stored["pk"], "sk": stored["sk"] });
    }
    for word in text.split(|c: char| !c.is_alphanumeric() && !"#:_".contains(c)) {
        if let Some(name) = word.strip_prefix('#') {
            body["ExpressionAttributeNames"][word] = name.into();
        } else if let Some(name) = word.strip_prefix(':') {
            body["ExpressionAttributeValues"][word] = stored[name].clone();
        }
    }
    body
}

fn request(request: Request) -> Result<(), Error> {
    match request {
        Request::Write { write: one, .. } => write(&one),
        Request::BatchWrite { writes, .. } => writes.iter().try_for_each(|(_, one)| write(one)),
        Request::Get { key, .. } => schema().key(&key).map(drop),
        Request::Query { query, reading, .. } => {
            span(&query.span(&reading, &schema())?);
            page(&reading);
            Ok(())
        }
        Request::Scan { segment, segments, reading, .. } => {
            assert!(segment < segments);
            page(&reading);
            Ok(())
        }
        _ => Ok(()),
    }
}

fn write(write: &Write) -> Result<(), Error> {
    let bytes = postcard::to_vec(write).unwrap();
    assert_eq!(&postcard::from_bytes::<Write>(&bytes).unwrap(), write);
    let schema = schema();
    let key = write.key(&schema)?;
    let mut old = item(stored());
    if let Action::Update(key, _) = &write.action {
        old.extend(key.clone());
    }
    let new = write.apply(Some(&old))?;
    assert!(write.response(Some(&old), new.as_ref()).is_object());
    if let Some(new) = &new {
        assert_eq!(check_item(new), Ok(()));
        assert_eq!(schema.key_of(new), Ok(key));
        assert_eq!(&item(item_json(new)), new);
    }
    if let Action::Update(_, update) = &write.action {
        let blind = Write::new(write.action.clone()).needs_old_item().is_none();
        assert_eq!(update.edits().is_some(), blind);
        if let Some(edits) = update.edits() {
            assert_eq!(new, Some(edited(old, edits)), "the edits differ from the update");
        }
    }
    write.apply(None).map(drop)
}

fn edited(mut item: Item, edits: Vec<Edit>) -> Item {
    let elements = |set: Option<&Value>| set.and_then(Value::elements).unwrap_or_default();
    for edit in edits {
        let (name, value) = match edit {
            Edit::Set(name, value) => (name, Some(value)),
            Edit::Remove(name) => (name, None),
            Edit::Add(name, set) => {
                let all = [elements(item.get(&name)), elements(Some(&set))].concat();
                (name, Value::set_of(all))
            }
            Edit::Delete(name, set) => {
                let (mut left, gone) = (elements(item.get(&name)), elements(Some(&set)));
                left.retain(|element| !gone.contains(element));
                (name, Value::set_of(left))
            }
        };
        item.remove(&name);
        item.extend(value.map(|value| (name, value)));
    }
    item
}

/// `BTreeMap::range` panics on bounds that fail these checks.
fn span(span: &Span) {
    match (&span.from, &span.to) {
        (Excluded(from), Excluded(to)) => assert!(from < to),
        (Included(from) | Excluded(from), Included(to) | Excluded(to)) => assert!(from <= to),
        _ => {}
    }
}

fn page(reading: &Reading) {
    let (schema, stored) = (schema(), item(stored()));
    if let Some(projection) = &reading.projection {
        let part = projection.apply(&stored);
        assert!(part.iter().all(|(name, value)| value.bytes() <= stored[name].bytes()));
    }
    let mut page = Page::new(reading, &schema);
    (0..2).for_each(|_| page.push(stored.clone()));
    assert_eq!(page.finish()["ScannedCount"], reading.limit.unwrap_or(2).min(2));
}

fn numbers(text: &str) -> Result<(), Error> {
    let (a, b) = text.split_once(' ').unwrap_or((text, "0"));
    let (a, b): (Number, Number) = (a.parse()?, b.parse()?);
    assert_eq!(a.to_string().parse(), Ok(a));
    let number = |n: Number| json!({ "N": n.to_string() });
    let schema = Schema { hash: KeyAttribute { name: "n".into(), kind: KeyType::N }, range: None };
    let key = |n| schema.key(&item(json!({ "n": number(n) }))).unwrap();
    assert_eq!(key(a).cmp(&key(b)), a.cmp(&b));
    if let (Some(x), Some(y)) = (a.floor_i64(), b.floor_i64()) {
        assert!(x == y || x.cmp(&y) == a.cmp(&b));
    }

    // Sums are exact, so a subtraction undoes an addition.
    let calculate = |text: &str, x: Number, y: Number| {
        let mut body = body("UpdateItem", "UpdateExpression", text);
        body["ExpressionAttributeValues"] = json!({ ":x": number(x), ":y": number(y) });
        let Request::Write { write, .. } = parse("UpdateItem", body.to_string().as_bytes())? else {
            panic!("UpdateItem is no write");
        };
        let Value::N(result) = write.apply(None)?.unwrap()["n"] else { panic!("no number") };
        Ok::<_, Error>(result)
    };
    assert_eq!(calculate("SET n = :x - :y", calculate("SET n = :x + :y", a, b)?, b), Ok(a));
    Ok(())
}

fn headers(data: &[u8]) -> Result<(), Error> {
    let verify = |date: &[u8], authorization: &[u8]| {
        let headers: [(&str, &[u8]); 4] = [
            ("host", b"h"),
            ("x-amz-target", b"t"),
            ("x-amz-date", date),
            ("authorization", authorization),
        ];
        let request =
            Signed { method: "POST", path: "/", query: "", headers: &headers, body: data };
        request.verify(&request.claim(NOW)?, &Secret::new("secret"))
    };
    let (date, authorization) = sign("k", &Secret::new("secret"), "h", "t", data, NOW);
    assert_eq!(verify(date.as_bytes(), authorization.as_bytes()), Ok(()));

    // The input is also the body, so a valid signature would have to contain its own hash.
    let mut lines = data.splitn(2, |&byte| byte == b'\n');
    verify(lines.next().unwrap_or_default(), lines.next().unwrap_or_default())?;
    panic!("a signature was accepted without the secret");
}
