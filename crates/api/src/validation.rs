//! Validation queries.

use quorate_core::NodeId;
use quorate_core::validation::Validated;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::endpoint::{WRITER, endpoints};

endpoints! {
    WRITER;
    /// Run all validation queries, or one, on the writer.
    ///
    /// The answer comes when all have ended. It is a success even if a query has failed.
    Validate: Post "/api/validate", ValidateRequest => Validations, example {"name": "orders"};
}

/// The validation queries to run.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ValidateRequest {
    /// The validation query. Default: all.
    pub name: Option<String>,
}

/// The results of validation queries.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Validations {
    /// The writer.
    pub node: NodeId,
    /// One result for each query.
    pub ran: Vec<Ran>,
}

/// A query that ran at an operator's request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Validated")]
pub struct Ran {
    /// Its name.
    pub name: String,
    /// Its result.
    #[serde(flatten)]
    pub ran: Validated,
}
