//! JSON that borrows its strings from the body of the request.
//!
//! `serde_json::Value` would copy each string, and allocate 600 bytes for each `{"S":""}`.

use std::borrow::Cow;
use std::fmt;

use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::Json;
use crate::error::{Error, Kind};

pub(super) enum Node<'a> {
    Null,
    Bool(bool),
    /// `None` for a number that is not a 64-bit integer. No parameter accepts such a number.
    Integer(Option<i64>),
    Text(Cow<'a, str>),
    Array(Vec<Node<'a>>),
    Object(Members<'a>),
}

pub(super) type Members<'a> = Vec<(Cow<'a, str>, Node<'a>)>;

/// Each conversion takes the name of the parameter for its error message.
impl<'a> Node<'a> {
    /// `serde_json` limits the depth to 128, which bounds all recursion over nodes.
    pub(super) fn parse(body: &'a [u8]) -> Result<Self, Error> {
        serde_json::from_slice(body).map_err(|error| {
            Error::new(Kind::Serialization, format!("the body is not valid JSON: {error}"))
        })
    }

    pub(super) fn flag(self, name: &str) -> Result<bool, Error> {
        if let Self::Bool(flag) = self { Ok(flag) } else { Err(mismatch(name, "true or false")) }
    }

    pub(super) fn integer(self, name: &str) -> Result<i64, Error> {
        if let Self::Integer(Some(n)) = self { Ok(n) } else { Err(mismatch(name, "an integer")) }
    }

    pub(super) fn text(self, name: &str) -> Result<Cow<'a, str>, Error> {
        if let Self::Text(text) = self { Ok(text) } else { Err(mismatch(name, "a string")) }
    }

    pub(super) fn array(self, name: &str) -> Result<Vec<Self>, Error> {
        if let Self::Array(nodes) = self { Ok(nodes) } else { Err(mismatch(name, "an array")) }
    }

    pub(super) fn object(self, name: &str) -> Result<Members<'a>, Error> {
        if let Self::Object(all) = self { Ok(all) } else { Err(mismatch(name, "an object")) }
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    /// The approximate size, without punctuation.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Null | Self::Bool(_) | Self::Integer(_) => 1,
            Self::Text(text) => text.len(),
            Self::Array(nodes) => nodes.iter().map(Self::bytes).sum(),
            Self::Object(all) => all.iter().map(|(name, node)| name.len() + node.bytes()).sum(),
        }
    }

    pub(super) fn to_json(&self) -> Json {
        match self {
            Self::Null => Json::Null,
            Self::Bool(flag) => (*flag).into(),
            Self::Integer(integer) => (*integer).into(),
            Self::Text(text) => text.as_ref().into(),
            Self::Array(nodes) => nodes.iter().map(Self::to_json).collect(),
            Self::Object(all) => all.iter().map(|(name, n)| (name.as_ref(), n.to_json())).collect(),
        }
    }
}

fn mismatch(name: &str, wanted: &str) -> Error {
    Error::new(Kind::Serialization, format!("{name} has the wrong JSON type: send {wanted}"))
}

impl<'de> Deserialize<'de> for Node<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Any)
    }
}

struct Any;

impl<'de> Visitor<'de> for Any {
    type Value = Node<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Node<'de>, E> {
        Ok(Node::Null)
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Node<'de>, E> {
        Ok(Node::Bool(flag))
    }

    fn visit_i64<E>(self, integer: i64) -> Result<Node<'de>, E> {
        Ok(Node::Integer(Some(integer)))
    }

    fn visit_u64<E>(self, integer: u64) -> Result<Node<'de>, E> {
        Ok(Node::Integer(integer.try_into().ok()))
    }

    fn visit_f64<E>(self, _: f64) -> Result<Node<'de>, E> {
        Ok(Node::Integer(None))
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Node<'de>, E> {
        Ok(Node::Text(Cow::Borrowed(text)))
    }

    fn visit_str<E>(self, text: &str) -> Result<Node<'de>, E> {
        Ok(Node::Text(Cow::Owned(text.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Node<'de>, A::Error> {
        let mut nodes = Vec::new();
        while let Some(node) = access.next_element()? {
            nodes.push(node);
        }
        Ok(Node::Array(nodes))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Node<'de>, A::Error> {
        // Most objects are attribute values, which have one member.
        let mut members = Vec::with_capacity(1);
        while let Some((name, node)) = access.next_entry()? {
            let Node::Text(name) = name else {
                return Err(de::Error::custom("a key is not a string"));
            };
            members.push((name, node));
        }
        Ok(Node::Object(members))
    }
}
