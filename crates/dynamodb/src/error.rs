//! Errors as clients receive them.

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::Json;
use crate::limits::QUOTE_CHARS_MAX;
use crate::value::{Item, item_json};

/// The reason why a request failed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: Kind,
    pub message: String,
    /// The item that failed a condition, if `ReturnValuesOnConditionCheckFailure` requested it.
    pub item: Option<Item>,
}

/// The type of an error. SDKs choose the exception, and whether they retry, by the type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Kind {
    Validation,
    /// The body is not JSON, or a parameter has the wrong JSON type.
    Serialization,
    UnknownOperation,
    ResourceNotFound,
    ResourceInUse,
    LimitExceeded,
    ConditionalCheckFailed,
    MissingAuthenticationToken,
    IncompleteSignature,
    InvalidSignature,
    UnrecognizedClient,
    RequestTooLarge,
    Throttling,
    /// A write may or may not have happened. DynamoDB lacks this type. The HTTP status is 400, so
    /// that SDKs do not repeat the write.
    OutcomeUnknown,
    InternalServerError,
    ServiceUnavailable,
    /// The access key's limits forbid the request.
    AccessDenied,
}

impl Error {
    pub fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), item: None }
    }

    pub fn validation(message: impl Into<String>) -> Self {
        Self::new(Kind::Validation, message)
    }

    /// The HTTP status of the response.
    pub fn status(&self) -> u16 {
        self.kind.on_the_wire().0
    }

    /// The body of the response.
    pub fn to_json(&self) -> Json {
        let (_, namespace, name) = self.kind.on_the_wire();
        let mut json = json!({ "__type": format!("{namespace}#{name}"), "message": self.message });
        if let Some(item) = &self.item {
            json["Item"] = item_json(item);
        }
        json
    }

    /// Puts the name of a parameter before the message.
    pub(crate) fn within(self, parameter: &str) -> Self {
        Self { message: format!("{parameter}: {}", self.message), ..self }
    }
}

impl Kind {
    /// The name that clients see, such as `ValidationException`.
    pub fn as_str(self) -> &'static str {
        self.on_the_wire().2
    }

    /// Status, namespace and name.
    fn on_the_wire(self) -> (u16, &'static str, &'static str) {
        const DYNAMODB: &str = "com.amazonaws.dynamodb.v20120810";
        const SERVICE: &str = "com.amazon.coral.service";
        match self {
            Self::Validation => (400, "com.amazon.coral.validate", "ValidationException"),
            Self::Serialization => (400, SERVICE, "SerializationException"),
            Self::UnknownOperation => (400, SERVICE, "UnknownOperationException"),
            Self::ResourceNotFound => (400, DYNAMODB, "ResourceNotFoundException"),
            Self::ResourceInUse => (400, DYNAMODB, "ResourceInUseException"),
            Self::LimitExceeded => (400, DYNAMODB, "LimitExceededException"),
            Self::ConditionalCheckFailed => (400, DYNAMODB, "ConditionalCheckFailedException"),
            Self::MissingAuthenticationToken => {
                (400, SERVICE, "MissingAuthenticationTokenException")
            }
            Self::IncompleteSignature => (400, SERVICE, "IncompleteSignatureException"),
            Self::InvalidSignature => (400, SERVICE, "InvalidSignatureException"),
            Self::UnrecognizedClient => (400, SERVICE, "UnrecognizedClientException"),
            Self::AccessDenied => (400, SERVICE, "AccessDeniedException"),
            Self::RequestTooLarge => (413, SERVICE, "RequestEntityTooLargeException"),
            Self::Throttling => (400, "com.amazon.coral.availability", "ThrottlingException"),
            Self::OutcomeUnknown => (400, DYNAMODB, "OutcomeUnknownException"),
            Self::InternalServerError => (500, DYNAMODB, "InternalServerError"),
            Self::ServiceUnavailable => (503, DYNAMODB, "ServiceUnavailable"),
        }
    }
}

/// Shortens, escapes and quotes a client's text for a message.
pub(crate) fn quote(text: &str) -> String {
    match text.char_indices().nth(QUOTE_CHARS_MAX) {
        Some((end, _)) => format!("{:?}...", &text[..end]),
        None => format!("{text:?}"),
    }
}

/// Returns a validation error with a formatted message from the enclosing function.
macro_rules! reject {
    ($($message:tt)+) => {
        return Err($crate::error::Error::validation(format!($($message)+)))
    };
}
pub(crate) use reject;
