//! Signatures. botocore 1.45.8 produced both fixed vectors.

use quorate_dynamodb::{Kind, Secret, Signed, sign};

/// 2024-02-29 23:59:58 UTC
const NOW: u64 = 1_709_251_198;
const SECRET: &str = "not-a-real-secret";
const HOST: &str = "127.0.0.1:8000";
const TARGET: &str = "DynamoDB_20120810.DescribeTable";
const BODY: &[u8] = br#"{"TableName":"carts"}"#;
const AUTHORIZATION: &str = "AWS4-HMAC-SHA256 \
    Credential=shop/20240229/quorate/dynamodb/aws4_request, \
    SignedHeaders=host;x-amz-date;x-amz-target, \
    Signature=0d74d04d2a05dcbb17e5ebf48f6152daa2df88ef90392695d4dd4fb1a64e7747";

fn headers<'a>(date: &'a str, authorization: &'a str) -> Vec<(&'a str, &'a [u8])> {
    [
        ("x-amz-target", TARGET),
        ("host", HOST),
        ("x-amz-date", date),
        ("authorization", authorization),
    ]
    .map(|(name, value)| (name, value.as_bytes()))
    .to_vec()
}

fn post<'a>(headers: &'a [(&'a str, &'a [u8])]) -> Signed<'a> {
    Signed { method: "POST", path: "/", query: "", headers, body: BODY }
}

fn check(request: Signed<'_>, secret: &str, now: u64) -> Result<(), Kind> {
    let claim = Signed { body: b"", ..request }.claim(now).map_err(|error| error.kind)?;
    assert_eq!(claim.key_id, "shop");
    request.verify(&claim, &Secret::new(secret)).map_err(|error| error.kind)
}

#[test]
fn signatures_equal_those_of_botocore() {
    let (date, authorization) = sign("shop", &Secret::new(SECRET), HOST, TARGET, BODY, NOW);
    assert_eq!((date.as_str(), authorization.as_str()), ("20240229T235958Z", AUTHORIZATION));

    let authorization = "AWS4-HMAC-SHA256 \
        Credential=shop/20240229/eu-west-1/dynamodb/aws4_request,\
        SignedHeaders=content-type;host;x-amz-date;x-amz-target;x-note,\
        Signature=65386300ac62fcde1449e51aa3377c86888413ec65af7711471fad371b34fefb";
    let mut headers = headers(&date, authorization);
    headers.push(("content-type", b"application/x-amz-json-1.0"));
    headers.push(("x-note", b"  two   words "));
    headers.push(("user-agent", b"not signed"));
    let request = Signed { path: "/a%20b", query: "z=1&a=x%2Fy", ..post(&headers) };
    assert_eq!(check(request, SECRET, NOW), Ok(()));
}

#[test]
fn a_signature_covers_the_whole_request_for_fifteen_minutes() {
    let good = headers("20240229T235958Z", AUTHORIZATION);
    let two_targets = [&good[..], &[("x-amz-target", b"DynamoDB_20120810.DeleteTable")]].concat();
    let request = post(&good);
    assert_eq!(check(request, SECRET, NOW - 900), Ok(()));
    assert_eq!(check(request, SECRET, NOW + 900), Ok(()));
    for (request, secret, now) in [
        (request, SECRET, NOW - 901),
        (request, SECRET, NOW + 901),
        (request, "another", NOW),
        (Signed { body: b"{}", ..request }, SECRET, NOW),
        (Signed { method: "PUT", ..request }, SECRET, NOW),
        (Signed { path: "/a", ..request }, SECRET, NOW),
        (Signed { query: "a", ..request }, SECRET, NOW),
        (post(&two_targets), SECRET, NOW),
    ] {
        assert_eq!(check(request, secret, now), Err(Kind::InvalidSignature));
    }
}

#[test]
fn malformed_headers_are_rejected() {
    assert_eq!(check(post(&[]), SECRET, NOW), Err(Kind::MissingAuthenticationToken));
    for (from, to, kind) in [
        ("SHA256", "SHA1", Kind::IncompleteSignature),
        ("host;", "", Kind::IncompleteSignature),
        (";x-amz-target", "", Kind::IncompleteSignature),
        ("Signature=", "Signature=0, Signature=", Kind::IncompleteSignature),
        ("dynamodb", "s3", Kind::InvalidSignature),
        ("20240229", "20240301", Kind::InvalidSignature),
        ("7747", "", Kind::InvalidSignature),
    ] {
        let authorization = AUTHORIZATION.replace(from, to);
        let headers = headers("20240229T235958Z", &authorization);
        assert_eq!(check(post(&headers), SECRET, NOW), Err(kind), "{authorization}");
    }
    for date in ["", "20230229T235958Z", "20240200T235958Z", "2024022éT23595Z", "19691231T235959Z"]
    {
        let headers = headers(date, AUTHORIZATION);
        assert_eq!(check(post(&headers), SECRET, NOW), Err(Kind::IncompleteSignature), "{date}");
    }
}

#[test]
fn signatures_are_valid_on_any_date() {
    // This secret must derive a new signing key for each date.
    let reused = Secret::new(SECRET);
    assert_eq!(sign("shop", &reused, HOST, TARGET, BODY, 4_107_542_400).0, "21000301T000000Z");
    for now in (0..5_000_000_000).step_by(9_999_991) {
        let (date, authorization) = sign("shop", &reused, HOST, TARGET, BODY, now);
        assert_eq!(check(post(&headers(&date, &authorization)), SECRET, now), Ok(()), "{date}");
    }
}
