//! Validation queries, which each new writer must answer with true.
//!
//! The writer serves clients while they run. A failed query raises an alert, and stops nothing.

use std::sync::Arc;

use quorate_api::validation::Ran;
use quorate_core::state::{Change, State};
use quorate_core::validation::{Validated, ValidationSpec, due, judge};
use quorate_core::{Answer, Term};
use quorate_link::clock;
use tokio::sync::Mutex;

use crate::database::Database;
use crate::node::{Node, wall_millis};
use crate::shared::limits::{VALIDATE_EVERY, VALIDATE_RETRY, VALIDATE_STOP_POLL};

/// This node's validation queries.
pub struct Validation {
    node: Arc<Node>,
    /// Locked while a query runs: one at a time, whoever asked for it.
    turn: Mutex<()>,
}

impl Validation {
    pub(crate) fn new(node: &Arc<Node>) -> Arc<Self> {
        Arc::new(Self { node: Arc::clone(node), turn: Mutex::default() })
    }
}

/// Runs until the process ends.
pub async fn run(validation: Arc<Validation>) {
    let node = &validation.node;
    let Some(database) = node.parts.database.clone() else { return };
    loop {
        node.state_is(|state| !due(state, state.authority.term).1.is_empty()).await;
        let state = node.parts.consensus.state();
        if let Some(term) = node.serves(&state).filter(|_| !node.parts.gate.is_draining()) {
            let _turn = validation.turn.lock().await;
            // Queries that an operator has run meanwhile are no longer due.
            look(node, &database, term).await;
        }
        quorate_tasks::tick(VALIDATE_EVERY).await;
    }
}

async fn look(node: &Node, database: &Database, term: Term) {
    let (document, specs) = due(&node.parts.consensus.state(), term);
    for (name, spec) in specs {
        let Some(ran) = ask(node, database, term, &name, &spec).await else { return };
        // Proposed until it is recorded, so that the query runs only once.
        while serving(node, term) {
            let change = Change::Validate { name: name.clone(), document, ran: ran.clone() };
            match node.propose(change).await {
                Ok(Answer::Done) => break,
                Ok(Answer::Refused { because }) => {
                    tracing::debug!(because, "the cluster's state rejected a validation result");
                    break;
                }
                Err(e) => {
                    tracing::debug!(error = %e, "cannot record a validation result, trying again");
                    tokio::time::sleep(VALIDATE_RETRY).await;
                }
            }
        }
    }
}

fn serving(node: &Node, term: Term) -> bool {
    let state: Arc<State> = node.parts.consensus.state();
    node.serves(&state) == Some(term)
}

/// Runs one query. Returns `None` if this node stops being the writer meanwhile.
async fn ask(
    node: &Node,
    database: &Database,
    term: Term,
    name: &str,
    spec: &ValidationSpec,
) -> Option<Validated> {
    // A switchover would wait for the query, and make its result outdated.
    let over = async {
        while serving(node, term) && !node.parts.gate.is_draining() {
            tokio::time::sleep(VALIDATE_STOP_POLL).await;
        }
    };
    let began = clock::now();
    let finding = database.admin.validate(spec, over).await?;
    let took_ms = clock::now().since(began).as_millis() as u64;
    let judged = judge(spec, &finding);
    let (rule, sentence) = (&judged.because.rule, &judged.because.sentence);
    match judged.passed {
        true => tracing::info!(query = name, rule, took_ms, "a validation query passed"),
        false => {
            tracing::warn!(query = name, rule, took_ms, "a validation query failed: {sentence}");
        }
    }
    Some(Validated { term, node: node.parts.me, at: wall_millis(), took_ms, judged })
}

/// Runs all validation queries, or one, at an operator's request. On the writer's node.
///
/// # Errors
/// One sentence of why not.
pub async fn run_for_person(
    validation: &Validation,
    name: Option<&str>,
) -> Result<Vec<Ran>, String> {
    let node = &validation.node;
    let me = node.parts.me;
    let database = node.parts.database.as_ref();
    let database =
        database.ok_or_else(|| format!("{me} is a witness: it has no data directory"))?;
    let _turn = validation.turn.lock().await;
    let state = node.parts.consensus.state();
    let term = node.serves(&state);
    let term = term.ok_or_else(|| format!("{me} is not the writer: try again"))?;
    let mut specs = state.document().validation.clone();
    if let Some(name) = name {
        specs.retain(|known, _| known == name);
        if specs.is_empty() {
            return Err(format!(
                "there is no validation query {name}: define it in the cluster document \
                 ([validation.{name}])"
            ));
        }
    }
    let document = state.document_version();
    let mut all = Vec::new();
    for (name, spec) in specs {
        let asked = ask(node, database, term, &name, &spec).await;
        let ran = asked.ok_or("a change of writer ended the validation query: run it again")?;
        let change = Change::Validate { name: name.clone(), document, ran: ran.clone() };
        match node.propose(change).await {
            Ok(Answer::Done) => all.push(Ran { name, ran }),
            Ok(Answer::Refused { because }) => return Err(because),
            Err(e) => return Err(format!("{e}. {}", e.hint())),
        }
    }
    Ok(all)
}
