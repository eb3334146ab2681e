//! Validation queries, which check the data after each change of writer.
//!
//! The writer's node runs each query once per term, and again on request, and records the result.
//! Results never contain values from rows: they describe only the form of an answer, and quote only
//! errors that cannot contain such values.

use std::collections::BTreeMap;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::authority::Phase;
use crate::because::{Because, list};
use crate::document::Invalid;
use crate::human_readable::seconds;
use crate::limits::{
    PG_NAME_MAX, VALIDATION_NAME_MAX, VALIDATION_SQL_BYTES_MAX, VALIDATION_TIMEOUT_MS_MAX,
    VALIDATION_TIMEOUT_MS_MIN, VALIDATION_WORDS_MAX, VALIDATIONS_MAX,
};
use crate::state::{State, WallMillis};
use crate::{NodeId, Term};

/// Default for `timeout_ms`.
const TIMEOUT_MS: u64 = 5000;

/// A validation query in the cluster document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ValidationSpec {
    /// The database in which it runs.
    pub database: String,
    /// The role that runs it. The role must be able to log in, and must not be a superuser or a
    /// member of one.
    pub role: String,
    /// One SELECT that returns one row. Its first column must be true.
    pub sql: String,
    /// Timeout in milliseconds: 100 to 300000.
    pub timeout_ms: u64,
}

impl Default for ValidationSpec {
    fn default() -> Self {
        Self {
            database: String::new(),
            role: String::new(),
            sql: String::new(),
            timeout_ms: TIMEOUT_MS,
        }
    }
}

impl ValidationSpec {
    /// Its timeout.
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }

    fn validate(&self, path: &str, problems: &mut Vec<Invalid>) {
        let mut bad = |field: &str, problem: &str| {
            let problem = problem.to_owned();
            problems.push(Invalid { field: format!("{path}.{field}"), problem });
        };
        for (field, name) in [("database", &self.database), ("role", &self.role)] {
            if name.is_empty() {
                bad(field, "is missing, and has no default");
            } else if name.len() > PG_NAME_MAX || name.contains(char::is_control) {
                bad(field, &format!("use a PostgreSQL name of at most {PG_NAME_MAX} bytes"));
            }
        }
        if self.role.starts_with("quorate") || self.role == "postgres" {
            let problem = "use a database role that may only read the data of the query, not a \
                           superuser or one of Quorate's database roles";
            bad("role", problem);
        }
        if self.sql.len() > VALIDATION_SQL_BYTES_MAX || self.sql.contains('\0') {
            bad("sql", &format!("use a query of at most {VALIDATION_SQL_BYTES_MAX} bytes"));
        } else if !is_select(&self.sql) {
            bad("sql", "use one statement that begins with SELECT or WITH");
        }
        if !(VALIDATION_TIMEOUT_MS_MIN..=VALIDATION_TIMEOUT_MS_MAX).contains(&self.timeout_ms) {
            let (least, most) = (VALIDATION_TIMEOUT_MS_MIN, VALIDATION_TIMEOUT_MS_MAX);
            bad("timeout_ms", &format!("use {least} to {most} milliseconds"));
        }
    }
}

/// Whether a text begins like a query. PostgreSQL checks the rest: the text is prepared as a single
/// statement, in a read-only transaction.
fn is_select(sql: &str) -> bool {
    let word: String = sql.trim_start().chars().take_while(char::is_ascii_alphabetic).collect();
    ["select", "with"].contains(&word.to_ascii_lowercase().as_str())
}

/// Checks the validation queries of a cluster document.
pub(crate) fn validate(specs: &BTreeMap<String, ValidationSpec>, problems: &mut Vec<Invalid>) {
    let mut bad = |field: String, problem: String| problems.push(Invalid { field, problem });
    if specs.len() > VALIDATIONS_MAX {
        bad("validation".to_owned(), format!("use at most {VALIDATIONS_MAX} validation queries"));
    }
    for (name, spec) in specs {
        let path = format!("validation.{name}");
        let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c);
        if name.is_empty() || name.len() > VALIDATION_NAME_MAX || !name.chars().all(plain) {
            let most = VALIDATION_NAME_MAX;
            let problem =
                format!("use a name of 1 to {most} lower-case letters, digits, '-' and '_'");
            problems.push(Invalid { field: path.clone(), problem });
        }
        spec.validate(&path, problems);
    }
}

/// The result of running a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// One row, and its first column is true.
    True,
    /// One row, and its first column is false.
    False,
    /// One row, and its first column is null.
    Null,
    /// No row.
    NoRow,
    /// More than one row.
    ManyRows,
    /// Its first column has this other type. The query did not run.
    NotBoolean(String),
    /// It returns no columns or has parameters. The query did not run.
    NoQuery,
    /// Its role is a superuser or a member of one. The query did not run.
    Superuser,
    /// It took longer than its timeout.
    TimedOut,
    /// PostgreSQL returned an error.
    Refused {
        /// The error's SQLSTATE.
        sqlstate: String,
        /// The error's message, if it cannot contain values from rows.
        message: Option<String>,
    },
    /// The server could not be reached, for this reason.
    Unreachable(String),
}

/// An error that PostgreSQL returned.
#[derive(Debug, Clone, Copy)]
pub struct ServerError<'a> {
    /// Its SQLSTATE.
    pub sqlstate: &'a str,
    /// Its message.
    pub message: &'a str,
    /// The function in PostgreSQL's source code that raised it.
    pub routine: Option<&'a str>,
    /// Whether it happened before the query read rows, while connecting or preparing.
    pub before_rows: bool,
}

/// Converts an error of PostgreSQL.
///
/// Once a query runs, messages may quote values from rows, such as `invalid input syntax for type
/// integer: "…"`. Only messages that name nothing but tables and similar objects are kept.
pub fn refusal(error: ServerError<'_>) -> Finding {
    let names_objects = error.before_rows || error.routine == Some("aclcheck_error");
    let message = names_objects.then(|| {
        let line = error.message.lines().next().unwrap_or_default();
        line.chars().filter(|c| !c.is_control()).take(VALIDATION_WORDS_MAX).collect()
    });
    Finding::Refused { sqlstate: error.sqlstate.to_owned(), message }
}

/// Whether a query passed, and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Judged {
    /// Whether it returned true.
    pub passed: bool,
    /// The reason.
    pub because: Because,
}

/// Decides whether a query passed.
pub fn judge(spec: &ValidationSpec, finding: &Finding) -> Judged {
    let (rule, sentence) = match finding {
        Finding::True => {
            return Judged {
                passed: true,
                because: Because::new("validation-01", "the query returned true"),
            };
        }
        Finding::False => ("validation-02", "the query returned false".to_owned()),
        Finding::Null => ("validation-02", "the query returned null, not true".to_owned()),
        Finding::NoRow => {
            ("validation-03", "the query returned no row, and must return one".to_owned())
        }
        Finding::ManyRows => {
            ("validation-03", "the query returned several rows, not one".to_owned())
        }
        Finding::NotBoolean(kind) => {
            ("validation-03", format!("the first column has type {kind}, and must be boolean"))
        }
        Finding::NoQuery => (
            "validation-03",
            "the SQL is not a query: use one SELECT without parameters".to_owned(),
        ),
        Finding::Superuser => (
            "validation-04",
            format!(
                "database role {} is a superuser or a member of one: use a database role that may \
                 only read the data of the query",
                spec.role
            ),
        ),
        Finding::TimedOut => (
            "validation-05",
            format!("the query did not finish within {}", seconds(spec.timeout())),
        ),
        Finding::Refused { sqlstate, message: Some(message) } => {
            ("validation-06", format!("{sqlstate}: {message}"))
        }
        Finding::Refused { sqlstate, message: None } => (
            "validation-06",
            format!(
                "the query failed with error {sqlstate}. Quorate hides PostgreSQL's message, which \
                 may quote rows: run the query by hand"
            ),
        ),
        Finding::Unreachable(why) => {
            let why: String = why.chars().take(VALIDATION_WORDS_MAX).collect();
            ("validation-07", format!("Quorate could not reach PostgreSQL: {why}"))
        }
    };
    Judged { passed: false, because: Because::new(rule, sentence) }
}

/// The latest result of a query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ValidationResult")]
pub struct Validated {
    /// The term in which it ran.
    pub term: Term,
    /// The writer that ran it.
    pub node: NodeId,
    /// When it ran, by that node's wall clock.
    pub at: WallMillis,
    /// Its duration in milliseconds.
    pub took_ms: u64,
    /// Whether it passed, and why.
    #[serde(flatten)]
    pub judged: Judged,
}

impl Validated {
    /// The problem, with node and term. `None` if the query passed.
    pub fn failure(&self) -> Option<String> {
        let Self { term, node, judged, .. } = self;
        (!judged.passed).then(|| format!("{} (on {node} in term {term})", judged.because.sentence))
    }
}

/// The kind and text of the event after a query ran.
pub(crate) fn event(name: &str, ran: &Validated) -> (&'static str, Because) {
    let Validated { node, took_ms, judged, .. } = ran;
    let because = &judged.because;
    let (kind, word) = match judged.passed {
        true => ("validation-passed", "passed"),
        false => ("validation-failed", "failed"),
    };
    let text = format!("{name} {word} on {node} after {took_ms} ms: {}", because.sentence);
    (kind, Because::new(&because.rule, text))
}

/// Queries that the writer of a term has not run yet, with the version of the cluster document.
pub fn due(state: &State, term: Term) -> (u64, BTreeMap<String, ValidationSpec>) {
    let mut specs = state.document().validation.clone();
    let authority = &state.authority;
    if authority.term != term || authority.phase != Phase::Serving {
        specs.clear();
    }
    specs.retain(|name, _| state.validations.get(name).is_none_or(|ran| ran.term != term));
    (state.document_version(), specs)
}

/// Queries whose latest run failed, with the problem.
pub fn failed(state: &State) -> BTreeMap<&str, String> {
    let failed = state.validations.iter();
    failed.filter_map(|(name, ran)| Some((name.as_str(), ran.failure()?))).collect()
}

/// The result of all queries together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// There are no queries.
    None,
    /// All passed in this term.
    Passed(String),
    /// Some have not run in this term.
    Unknown(String),
    /// The latest run of some failed.
    Failed(String),
}

/// The result of all queries together in a term.
pub fn standing(
    specs: &BTreeMap<String, ValidationSpec>,
    ran: &BTreeMap<String, Validated>,
    term: Term,
) -> Standing {
    let of = |name: &String| ran.get(name);
    let failed = specs.keys().filter_map(|n| Some(format!("{n}: {}", of(n)?.failure()?)));
    let failed: Vec<String> = failed.collect();
    let missing: Vec<&String> =
        specs.keys().filter(|n| of(n).is_none_or(|r| r.term != term)).collect();
    match (specs.is_empty(), failed.is_empty(), missing.is_empty()) {
        (true, ..) => Standing::None,
        (false, false, _) => Standing::Failed(failed.join("; ")),
        (false, true, false) => {
            Standing::Unknown(format!("term {term} has no result for {} yet", list(missing)))
        }
        (false, true, true) => {
            Standing::Passed(format!("{} passed in term {term}", list(specs.keys())))
        }
    }
}

#[cfg(test)]
mod tests;
