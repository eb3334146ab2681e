//! Extracts the store's own message from an error of `object_store`.
//!
//! The message contains no request id and no duration, so one fault gives one text and is logged
//! once. Secrets are removed: an answer of S3 may repeat the key's id and the session token.

use std::error::Error;

use object_store::client::HttpError;

use crate::error::{Cause, Remote};
use crate::limits::STORE_WORDS_MAX;

/// How the library's message begins for an answer that is no success. Its type is private.
pub(super) const STATUS: &str = "Server returned non-2xx status code: ";

/// Texts by which answers name a cause that their status does not.
const EXPIRED: [&str; 3] = ["ExpiredToken", "TokenRefreshRequired", "in the specified time frame"];
const NO_CHECKSUM: [&str; 3] =
    ["with Object Lock parameters", "MissingContentMD5", "Content-MD5 OR x-amz-checksum"];
const LOCKED: [&str; 4] =
    ["BlobImmutableDueTo", "RetentionPolicyNotMet", "ObjectLocked", "WORM protected"];
const OFFLINE: [&str; 3] = ["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"];

/// Codes that pass by themselves, although their status blames the client. The providers' own clients
/// repeat such a request.
const PASSING: [&str; 14] = [
    "BadDigest",
    "BandwidthLimitExceeded",
    "ConditionalRequestConflict",
    "IDPCommunicationError",
    "IncompleteBody",
    "OperationAborted",
    "PriorRequestNotComplete",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestTimeout",
    "SlowDown",
    "ThrottledException",
    "Throttling",
    "TooManyRequests",
];

/// The code in an error's body, if it is such a one. Some services add `Exception` to it.
pub(super) fn passing_code(body: &str) -> Option<&str> {
    let is = |code: &&str| {
        PASSING.contains(code) || PASSING.contains(&code.trim_end_matches("Exception"))
    };
    element(body, "Code").filter(is)
}

/// Values below this length are no secrets, but switches such as `true`.
const SECRET_BYTES_MIN: usize = 6;

pub(super) fn describe(error: &object_store::Error, secrets: &[String]) -> Remote {
    let first: &(dyn Error + 'static) = error;
    let chain = || std::iter::successors(Some(first), |error| (*error).source());
    let deepest = quorate_sql::tls::explained(chain().last().unwrap_or(first));
    let (cause, words) = match deepest.strip_prefix(STATUS) {
        Some(answer) => answered(answer),
        None if chain().any(|error| error.is::<HttpError>()) => {
            (Cause::Unreachable, format!("the connection to the archive failed: {deepest}"))
        }
        None if deepest.starts_with("Received redirect") => {
            (Cause::Rejected, "the bucket is in another cloud region".to_owned())
        }
        None => (Cause::Failing, deepest),
    };
    let cause = match error {
        // Azure reports these with the status of a conflict.
        _ if matches!(cause, Cause::Locked | Cause::Offline) => cause,
        object_store::Error::AlreadyExists { .. } => Cause::Exists,
        object_store::Error::NotFound { .. } => Cause::Absent,
        _ => cause,
    };
    let words = without(&words, secrets);
    let words = words.chars().filter(|c| !c.is_control()).take(STORE_WORDS_MAX).collect();
    Remote { cause, words }
}

/// Reads `403 Forbidden: <body>`. All three stores send XML with a code and a message.
fn answered(answer: &str) -> (Cause, String) {
    let (status, body) = answer.split_once(": ").unwrap_or((answer, ""));
    let has = |signs: &[&str]| signs.iter().any(|sign| body.contains(sign));
    let cause = match status.get(..3).and_then(|digits| digits.parse().ok()) {
        _ if passing_code(body).is_some() => Cause::Failing,
        Some(400 | 403) if has(&EXPIRED) => Cause::Expired,
        Some(400) if has(&NO_CHECKSUM) => Cause::NoChecksum,
        Some(400 | 403 | 409) if has(&LOCKED) => Cause::Locked,
        Some(403 | 409) if has(&OFFLINE) => Cause::Offline,
        Some(401 | 403) => Cause::Denied,
        Some(404) => Cause::Absent,
        Some(408 | 429 | 500..) | None => Cause::Failing,
        Some(_) => Cause::Rejected,
    };
    let mut words = format!("the archive returned {status}");
    for text in ["Code", "Message"].into_iter().filter_map(|name| element(body, name)) {
        words = format!("{words}: {}", text.trim_end_matches('.'));
    }
    (cause, words)
}

/// The first line of an XML element. Azure adds a request id in further lines.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    rest.split('<').next()?.trim().lines().next()
}

/// A text without these secrets.
pub(super) fn without(text: &str, secrets: &[String]) -> String {
    let secrets = secrets.iter().filter(|secret| secret.len() >= SECRET_BYTES_MIN);
    secrets.fold(text.to_owned(), |text, secret| text.replace(secret, "(secret)"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_no_conflict_and_no_wrong_password() {
        let source = |answer| format!("{STATUS}{answer}").into();
        let azure = source("409 Conflict: <Code>BlobImmutableDueToPolicy</Code>");
        let azure = object_store::Error::AlreadyExists { path: String::new(), source: azure };
        let google = source("403 Forbidden: <Code>RetentionPolicyNotMet</Code>");
        let google = object_store::Error::Generic { store: "GCS", source: google };
        assert_eq!([azure, google].map(|error| describe(&error, &[]).cause), [Cause::Locked; 2]);
    }

    #[test]
    fn an_offline_tier_is_no_wrong_password() {
        let (cause, _) = answered("403 Forbidden: <Code>InvalidObjectState</Code>");
        assert_eq!(cause, Cause::Offline);
    }

    #[test]
    fn an_answer_keeps_its_code_and_message_only() {
        let body = "<Error><Code>InvalidToken</Code><Message>Key AKIA12345 is wrong.\nRequestId:7\
                    </Message><Token-0>hidden</Token-0></Error>";
        let source = format!("{STATUS}403 Forbidden: {body}").into();
        let error = object_store::Error::Generic { store: "S3", source };
        let Remote { cause, words } = describe(&error, &["AKIA12345".to_owned()]);
        assert_eq!(
            words,
            "the archive returned 403 Forbidden: InvalidToken: Key (secret) is wrong"
        );
        assert_eq!(cause, Cause::Denied);
    }
}
