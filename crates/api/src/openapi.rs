//! Generates the OpenAPI 3.1 description of endpoints from their types and doc comments.

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::endpoint::{LOOK, endpoints};
use crate::{Endpoint, ErrorBody, Method, Tag};

endpoints! {
    LOOK;
    /// This description.
    Openapi: Get "/api/openapi.json", () => Description, errors [];
}

const ABOUT: &str = "The HTTP API of every node. GET needs no admin token, POST needs the node's \
                     admin token. Any node will do, because nodes forward requests to each other. \
                     The node's control socket has the same routes, and needs no admin token.";

/// The meaning of each error status.
const ERRORS: [(u16, &str); 10] = [
    (400, "The query or the body's JSON is unreadable."),
    (401, "The admin token is missing or wrong."),
    (403, "Another website sent a request with the login cookie, or the port requires https."),
    (
        409,
        "The cluster's state forbids the request, or a value is outside its limits. Do not retry.",
    ),
    (413, "The body is larger than 2 MB."),
    (415, "The header `content-type: application/json` is missing."),
    (422, "The JSON has missing, wrong or unknown fields."),
    (429, "Too many wrong admin tokens came from this address. Wait a minute."),
    (503, "Impossible now, because there is no majority or a node cannot be reached. Try again."),
    (504, "The action has begun but did not finish in time. Look at the status."),
];

/// An OpenAPI description.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Description(pub Map<String, Value>);

type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// An [`Endpoint`] as a value, so that endpoints fit in one list.
#[derive(Debug, Clone)]
pub struct Operation {
    method: Method,
    path: &'static str,
    name: &'static str,
    tag: Tag,
    doc: &'static str,
    errors: &'static [u16],
    example: Option<&'static str>,
    request: Option<SchemaFn>,
    response: SchemaFn,
    media_type: &'static str,
}

impl Operation {
    /// The operation of an endpoint whose answer has this media type.
    pub fn of<E: Endpoint>(media_type: &'static str) -> Self {
        let request: SchemaFn = match E::METHOD {
            Method::Get => E::Request::json_schema,
            Method::Post => SchemaGenerator::subschema_for::<E::Request>,
        };
        Self {
            method: E::METHOD,
            path: E::PATH,
            name: E::NAME,
            tag: E::TAG,
            doc: E::DOC,
            errors: E::ERRORS,
            example: E::EXAMPLE,
            request: E::has_request().then_some(request),
            response: SchemaGenerator::subschema_for::<E::Response>,
            media_type,
        }
    }

    fn describe(&self, requests: &mut SchemaGenerator, answers: &mut SchemaGenerator) -> Value {
        let doc = self.doc.lines().map(str::trim).collect::<Vec<_>>().join("\n");
        let (summary, details) = doc.split_once("\n\n").unwrap_or((&doc, ""));
        let content = json!({ self.media_type: { "schema": (self.response)(answers) } });
        let mut operation = json!({
            "operationId": self.name[..1].to_lowercase() + &self.name[1..],
            "tags": [self.tag.name],
            "summary": summary.trim_end_matches('.').replace('\n', " "),
            "responses": { "200": { "description": "Success.", "content": content } },
        });
        if !details.is_empty() {
            operation["description"] = details.into();
        }
        let mut errors = self.errors.to_vec();
        if self.method == Method::Post {
            operation["security"] = json!([{ "adminToken": [] }]);
            errors.extend([401, 403, 429]);
        }
        let example: Value = self.example.and_then(|json| json.parse().ok()).unwrap_or_default();
        match (self.method, self.request.map(|schema| schema(requests))) {
            (_, None) => {}
            (Method::Get, Some(query)) => {
                operation["parameters"] = parameters(query, &example);
                errors.push(400);
            }
            (Method::Post, Some(body)) => {
                let content = json!({ "application/json": { "schema": body, "example": example } });
                operation["requestBody"] = json!({ "required": true, "content": content });
                errors.extend([400, 413, 415, 422]);
            }
        }
        for status in errors {
            let named = format!("#/components/responses/{status}");
            operation["responses"][status.to_string()] = json!({ "$ref": named });
        }
        operation
    }
}

/// The description of these operations.
pub fn describe(operations: &[Operation]) -> Description {
    let settings = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into())
        .with_transform(RecursiveTransform(plain_description));
    // A request may leave out a field with a default, but an answer always has it.
    let mut answers = settings.clone().for_serialize().into_generator();
    let mut requests = settings.with_transform(RecursiveTransform(add_maximum)).into_generator();
    let (mut paths, mut tags) = (json!({}), Vec::new());
    for operation in operations {
        let method = if operation.method == Method::Get { "get" } else { "post" };
        paths[operation.path][method] = operation.describe(&mut requests, &mut answers);
        let tag = json!({ "name": operation.tag.name, "description": operation.tag.about });
        if !tags.contains(&tag) {
            tags.push(tag);
        }
    }
    let responses = error_responses(&answers.subschema_for::<ErrorBody>());
    // A type that goes both ways keeps the schema of requests, which fits its answers too.
    let mut schemas = answers.take_definitions(true);
    schemas.extend(requests.take_definitions(true));
    let token = "The content of the file `admin.token` in the node's directory.";
    let token = json!({ "type": "http", "scheme": "bearer", "description": token });
    let license = json!({ "name": "Apache 2.0", "identifier": "Apache-2.0" });
    let info = json!({
        "title": "Quorate",
        "version": env!("CARGO_PKG_VERSION"),
        "license": license,
        "description": ABOUT,
    });
    let port = "The web port of a node, on its own host.";
    let components = json!({
        "schemas": schemas,
        "responses": responses,
        "securitySchemes": { "adminToken": token },
    });
    let parts = [
        ("openapi", json!("3.1.0")),
        ("info", info),
        ("servers", json!([{ "url": "http://127.0.0.1:6434", "description": port }])),
        ("tags", tags.into()),
        ("paths", paths),
        ("components", components),
    ];
    Description(parts.into_iter().map(|(name, part)| (name.to_owned(), part)).collect())
}

/// The fields of a query's type as parameters.
fn parameters(mut query: Schema, example: &Value) -> Value {
    schemars::transform::transform_subschemas(&mut add_maximum, &mut query);
    let query = query.to_value();
    let parameter = |(name, field): (&String, &Value)| {
        // A query has no null: an optional parameter is left out.
        let mut schema = field["anyOf"].get(0).unwrap_or(field).clone();
        if let Some(kind) = field["type"].get(0) {
            schema["type"] = kind.clone();
        }
        let is_required =
            query["required"].as_array().is_some_and(|all| all.contains(&json!(name)));
        let mut parameter = json!({
            "name": name,
            "in": "query",
            "required": is_required,
            "description": field["description"],
            "example": example[name],
            "schema": schema,
        });
        for part in ["", "/schema"] {
            if let Some(Value::Object(fields)) = parameter.pointer_mut(part) {
                fields.retain(|_, value| !value.is_null());
            }
        }
        parameter
    };
    query["properties"].as_object().into_iter().flatten().map(parameter).collect()
}

fn error_responses(body: &Schema) -> Value {
    let mut responses = json!({});
    for (status, meaning) in ERRORS {
        let content = json!({ "application/json": { "schema": body } });
        responses[status.to_string()] = json!({ "description": meaning, "content": content });
    }
    let bearer = json!({ "required": true, "schema": { "type": "string", "const": "Bearer" } });
    responses["401"]["headers"] = json!({ "WWW-Authenticate": bearer });
    responses
}

/// States the limit of unsigned integers, because their formats are not part of OpenAPI.
fn add_maximum(schema: &mut Schema) {
    let maximum = match schema.get("format").and_then(Value::as_str) {
        Some("uint32") => u64::from(u32::MAX),
        Some("uint64" | "uint") => u64::MAX,
        _ => return,
    };
    schema.ensure_object().entry("maximum").or_insert(maximum.into());
}

/// Removes the Rust from a doc comment: links to items, and `None`.
fn plain_description(schema: &mut Schema) {
    let Some(Value::String(text)) = schema.get_mut("description") else { return };
    while let Some((before, rest)) = text.split_once("[`")
        && let Some((name, after)) = rest.split_once("`]")
    {
        let target = after.strip_prefix('(').and_then(|target| target.split_once(')'));
        *text = format!("{before}`{name}`{}", target.map_or(after, |(_, after)| after));
    }
    *text = text.replace("`None`", "`null`");
}
