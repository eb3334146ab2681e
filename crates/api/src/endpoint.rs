//! The contract between a route's handler and its clients.

use std::any::TypeId;

use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// One route of the API. The macro `endpoints!` implements it.
pub trait Endpoint: 'static {
    /// The method.
    const METHOD: Method;
    /// The path.
    const PATH: &'static str;
    /// The type's name. With a lower-case first letter, it is the operation's ID in OpenAPI.
    const NAME: &'static str;
    /// Its section of the description.
    const TAG: Tag;
    /// A summary, and details after an empty line.
    const DOC: &'static str;
    /// The statuses with which the handler can fail. Those for an unreadable request and a missing
    /// admin token are not listed, because they follow from the method and the request.
    const ERRORS: &'static [u16] = &[409, 503];
    /// A request as JSON.
    const EXAMPLE: Option<&'static str> = None;

    /// The query of a GET, or the body of a POST. With `()`, the node reads neither.
    type Request: Serialize + DeserializeOwned + JsonSchema + Send + Sync + 'static;
    /// The body of a successful answer.
    type Response: Serialize + DeserializeOwned + JsonSchema + Send + 'static;

    /// Whether the request has a query or a body.
    fn has_request() -> bool {
        TypeId::of::<Self::Request>() != TypeId::of::<()>()
    }
}

/// The method of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// Changes nothing, and needs no admin token.
    Get,
    /// Needs the admin token on a web port.
    Post,
}

/// A section of the description.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tag {
    /// The heading.
    pub name: &'static str,
    /// What its endpoints are about.
    pub about: &'static str,
}

/// An answer without fields.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Empty {}

/// The reason why a request failed, for people.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Error")]
pub struct ErrorBody {
    /// One sentence: what failed, and what to do.
    pub error: String,
}

/// Declares the endpoints of one [`Tag`], each as a type that implements [`Endpoint`]:
///
/// ```text
/// /// Summary.
/// Name: Post "/api/path", Request => Response, errors [409], example {"field": 1};
/// ```
///
/// `errors` and `example` are optional.
macro_rules! endpoints {
    ($tag:expr; $(
        $(#[doc = $doc:literal])+
        $name:ident: $method:ident $path:literal, $request:ty => $response:ty
        $(, errors $errors:tt)? $(, example $example:tt)?;
    )+) => {$(
        $(#[doc = $doc])+
        #[derive(Debug)]
        pub enum $name {}

        impl $crate::Endpoint for $name {
            const METHOD: $crate::Method = $crate::Method::$method;
            const PATH: &'static str = $path;
            const NAME: &'static str = stringify!($name);
            const TAG: $crate::Tag = $tag;
            const DOC: &'static str = concat!($($doc, "\n"),+);
            $(const ERRORS: &'static [u16] = &$errors;)?
            $(const EXAMPLE: Option<&'static str> = Some(stringify!($example));)?
            type Request = $request;
            type Response = $response;
        }
    )+};
}
pub(crate) use endpoints;

pub(crate) const LOOK: Tag = Tag { name: "look", about: "The cluster's status and history." };
pub(crate) const SETTINGS: Tag =
    Tag { name: "settings", about: "The cluster document, and join tokens." };
pub(crate) const WRITER: Tag =
    Tag { name: "writer", about: "Changes of writer, and the automation that makes them." };
pub(crate) const BETWEEN_NODES: Tag =
    Tag { name: "between nodes", about: "Requests of nodes to each other. Not for other clients." };
