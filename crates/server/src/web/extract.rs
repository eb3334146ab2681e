//! Extractors for request bodies and queries, with JSON errors. Unknown fields are rejected: a
//! misspelt field would otherwise be ignored, and a misspelt `dry_run` would change the cluster.

use axum::Json;
use axum::extract::rejection::JsonRejection;
use axum::extract::{FromRequest, FromRequestParts, Query, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use quorate_api::{Endpoint, Method};
use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Error as _, IntoDeserializer, Unexpected, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};
use serde_json::{Error, Number, Value};

use super::problem::Problem;

/// Reads an endpoint's request from the query or the body.
pub(crate) async fn request<E: Endpoint>(request: Request) -> Result<E::Request, Problem> {
    match E::METHOD {
        _ if !E::has_request() => read(Value::Null),
        Method::Get => {
            Params::from_request_parts(&mut request.into_parts().0, &()).await.map(|p| p.0)
        }
        Method::Post => Body::from_request(request, &()).await.map(|body| body.0),
    }
}

/// The JSON body of a request.
pub(crate) struct Body<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        match Json::<Value>::from_request(request, state).await {
            Ok(Json(value)) => read(value).map(Body),
            Err(rejection) => Err(unreadable(&rejection)),
        }
    }
}

/// Reads a route's request from JSON.
pub(crate) fn read<T: DeserializeOwned>(value: Value) -> Result<T, Problem> {
    serde_path_to_error::deserialize(Strict(value)).map_err(|e| {
        let text = format!("the body has wrong or missing fields: {e}");
        Problem(StatusCode::UNPROCESSABLE_ENTITY, text)
    })
}

fn unreadable(rejection: &JsonRejection) -> Problem {
    let text = match rejection {
        JsonRejection::MissingJsonContentType(_) => {
            "this route takes JSON: send `content-type: application/json`".to_owned()
        }
        other => other.body_text(),
    };
    Problem(rejection.status(), text)
}

/// The query of a request.
pub(crate) struct Params<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Params<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        match Query::<T>::from_request_parts(parts, state).await {
            Ok(Query(query)) => Ok(Self(query)),
            Err(rejection) => Err(Problem(rejection.status(), rejection.body_text())),
        }
    }
}

/// JSON without two of serde's surprises: an object cannot be written as a list of its values, and
/// `2.0` is accepted as a whole number.
struct Strict(Value);

impl<'de> Deserializer<'de> for Strict {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(items) => {
                visitor.visit_seq(SeqDeserializer::new(items.into_iter().map(Strict)))
            }
            Value::Object(fields) => {
                let fields = fields.into_iter().map(|(name, value)| (name, Strict(value)));
                visitor.visit_map(MapDeserializer::new(fields))
            }
            Value::Number(number) => whole(&number).unwrap_or(number).deserialize_any(visitor),
            other => other.deserialize_any(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(_) => Err(Error::invalid_type(Unexpected::Seq, &visitor)),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_enum(name, variants, visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct seq tuple tuple_struct map identifier ignored_any
    }
}

impl IntoDeserializer<'_, Error> for Strict {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Whole numbers up to here are exact in a double.
const EXACT: f64 = (1_u64 << 53) as f64;

fn whole(number: &Number) -> Option<Number> {
    let value = number.as_f64().filter(|_| number.is_f64())?;
    let exact = value.fract() == 0.0 && value.abs() <= EXACT;
    exact.then(|| Number::from(value as i64))
}

#[cfg(test)]
mod tests {
    use quorate_core::NodeId;
    use quorate_core::document::Document;
    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Ask {
        #[serde(default, deserialize_with = "quorate_api::node_name::optional")]
        node: Option<NodeId>,
        #[serde(default)]
        seconds: u64,
    }

    fn refusal<T: DeserializeOwned>(value: Value) -> String {
        let Err(problem) = read::<T>(value) else { panic!("it was taken") };
        assert_eq!(problem.0, StatusCode::UNPROCESSABLE_ENTITY);
        problem.1
    }

    #[test]
    fn the_error_for_a_misspelt_field_lists_the_valid_ones() {
        let text = refusal::<Ask>(json!({ "second": 5 }));
        assert!(text.ends_with("unknown field `second`, expected `node` or `seconds`"), "{text}");
    }

    #[test]
    fn an_object_is_not_taken_from_a_list() {
        refusal::<Ask>(json!([null, 5]));
        let text = refusal::<Document>(json!({ "disk": [null, null] }));
        assert!(text.contains("disk: invalid type: sequence"), "{text}");
    }

    #[test]
    fn whole_numbers_may_have_a_decimal_point() {
        let ask = read::<Ask>(json!({ "node": "n1", "seconds": 5.0 }));
        let Ok(ask) = ask else { panic!("it was refused") };
        assert_eq!((ask.seconds, ask.node.unwrap().as_str()), (5, "n1"));
        assert_eq!(read::<i64>(json!(-5.0)).ok(), Some(-5));
        for bad in [json!(5.5), json!(-1.0), json!(1e300), json!("5")] {
            refusal::<Ask>(json!({ "seconds": bad }));
        }
    }

    #[test]
    fn an_empty_name_is_rejected() {
        let text = refusal::<Ask>(json!({ "node": "" }));
        assert!(text.contains("use 1 to 31 lower-case letters"), "{text}");
        assert!(read::<Ask>(json!({ "node": null })).is_ok());
    }

    #[test]
    fn a_document_is_read_like_with_plain_serde() {
        let text = r#"{"timing":"sync","sync_nodes":["n2"],"nodes":{"n2":{"role":"read",
            "contract":{"max_lag_ms":5000}}},"gateway":{"access":[{"action":"reject"}]}}"#;
        let Ok(document) = read::<Document>(serde_json::from_str(text).unwrap()) else {
            panic!("it was refused")
        };
        assert_eq!(document, serde_json::from_str(text).unwrap());
    }
}
