//! Routes for the cluster as a whole: its status, the writer, and the members.

use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate_advisor::review::Item;
use quorate_agent::Order;
use quorate_agent::node::wall_millis;
use quorate_api::status::{ClusterStatus, writes};
use quorate_consensus::Kind as ErrorKind;
use quorate_core::authority::{Phase, Switchover};
use quorate_core::slots::DiskLevel;
use quorate_core::state::Change;
use quorate_core::{Answer, Because, NodeId, Term};
use quorate_link::{Authority, Token};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::documents;
use crate::context::{Api, Reply, TOKEN_MINUTES_MAX, forward, propose};
use crate::web::extract::{self, Body};
use crate::web::problem::{Problem, refused, unavailable};

/// How long to wait for the replicated state to show a proposal whose answer timed out.
const OUTCOME_WAIT: Duration = Duration::from_secs(5);

/// The routes.
pub(super) fn routes() -> Router<Api> {
    Router::new()
        .route("/api/status", get(status))
        .route("/api/events", get(events))
        .route("/api/review", get(review))
        .route("/api/token", post(token))
        .route("/api/switchover", post(switchover))
        .route("/api/failover", post(failover))
        .route("/api/pause", post(pause))
        .route("/api/resume", post(resume))
        .route("/api/restart", post(restart))
        .route("/api/rebuild", post(rebuild))
        .route("/api/remove", post(remove))
        .route("/api/standalone", post(standalone))
}

async fn status(State(api): State<Api>) -> Json<Value> {
    Json(json!(api.node.status()))
}

async fn events(State(api): State<Api>) -> Json<Value> {
    Json(json!(api.node.parts.consensus.state().events))
}

async fn review(State(api): State<Api>) -> Json<Value> {
    Json(json!(checklist(&api).await))
}

/// The checklist of `quorate review`.
pub(crate) async fn checklist(api: &Api) -> Vec<Item> {
    let state = api.node.parts.consensus.state();
    let lowered = match &api.node.parts.database {
        Some(database) => database.admin.lowered_commits().await.ok(),
        None => None,
    };
    let drills: Vec<_> = state.valid_drills().cloned().collect();
    let facts = quorate_advisor::review::Facts {
        status: &api.node.status(),
        document: &state.document(),
        drills: &drills,
        validations: &state.validations,
        lowered,
        scraped: api.scraped.last(),
        at: wall_millis(),
    };
    quorate_advisor::review::review(&facts)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TokenAsk {
    minutes: u64,
}

async fn token(State(api): State<Api>, Body(ask): Body<TokenAsk>) -> Reply {
    if !(1..=TOKEN_MINUTES_MAX).contains(&ask.minutes) {
        return Err(refused(format!("minutes: use 1 to {TOKEN_MINUTES_MAX} (a week)")));
    }
    let state = api.node.parts.consensus.state();
    let made = Authority::from_pem(&state.ca.certificate, &state.ca.key)
        .and_then(|a| Token::generate(a.fingerprint()))
        .map_err(|e| unavailable(e.to_string()))?;
    let expires = wall_millis() + ask.minutes * 60_000;
    propose(&api, Change::AddToken { hash: made.secret_hash(), expires }).await?;
    let link = state.nodes.get(&api.node.parts.me).map(|n| n.link.clone());
    Ok(Json(json!({ "token": made.to_string(), "expires": expires, "link": link })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SwitchoverAsk {
    #[serde(default, deserialize_with = "extract::optional_node")]
    to: Option<NodeId>,
}

fn check_target(api: &Api, to: Option<NodeId>) -> Result<(), Problem> {
    let Some(to) = to else { return Ok(()) };
    let status = api.node.status();
    if !status.nodes.contains_key(&to) {
        return Err(refused(format!("there is no node {to}")));
    }
    if status.writer == Some(to) {
        return Err(refused(format!("{to} is already the writer")));
    }
    match status.candidates.iter().find(|c| c.node == to) {
        Some(c) if c.eligible => match no_room(&status, to) {
            Some(why) => Err(refused(format!("{to} cannot become the writer now: {why}"))),
            None => Ok(()),
        },
        Some(c) => Err(refused(format!("{to} cannot become the writer now: {}", c.because))),
        None => Err(refused(format!("{to} cannot become the writer: it holds no data"))),
    }
}

/// The reason if a node's disk is too full for a writer: its writes would stop at once.
fn no_room(status: &ClusterStatus, node: NodeId) -> Option<&str> {
    let disk = status.nodes.get(&node)?.status.as_ref()?.disk.as_ref()?;
    (disk.level == DiskLevel::Full).then_some(disk.because.sentence.as_str())
}

async fn switchover(State(api): State<Api>, Body(ask): Body<SwitchoverAsk>) -> Reply {
    hand_over(&api, ask.to).await
}

/// Begins a switchover, to the best standby unless one is named.
///
/// # Errors
/// The reason why it is impossible.
pub(crate) async fn hand_over(api: &Api, to: Option<NodeId>) -> Reply {
    check_target(api, to)?;
    let status = api.node.status();
    if !status.candidates.iter().any(|c| c.eligible) {
        return Err(refused("no standby can take over now: `quorate status` shows the reasons"));
    }
    let term = status.term;
    match api.node.propose(Change::PlanSwitchover { term, target: to }).await {
        Ok(Answer::Done) => {}
        Ok(Answer::Refused { because }) => return Err(refused(because)),
        // The switchover may have begun although the answer timed out.
        Err(e) if e.kind() == ErrorKind::Unknown && is_planned(api, term, to).await => {}
        Err(e) => return Err(unavailable(format!("{e}. {}", e.hint()))),
    }
    Ok(Json(json!({ "term": term })))
}

/// Whether a proposed switchover was accepted although the answer timed out. The replicated state
/// shows it a little later.
async fn is_planned(api: &Api, term: Term, target: Option<NodeId>) -> bool {
    let mut state = api.node.parts.consensus.watch();
    let plan = Some(Switchover { term, target });
    let planned = state.wait_for(|s| s.authority.term > term || s.authority.switchover == plan);
    timeout(OUTCOME_WAIT, planned).await.is_ok_and(|seen| seen.is_ok())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FailoverAsk {
    #[serde(default, deserialize_with = "extract::optional_node")]
    to: Option<NodeId>,
    #[serde(default)]
    allow_loss: Option<u64>,
}

async fn failover(State(api): State<Api>, Body(ask): Body<FailoverAsk>) -> Reply {
    check_target(&api, ask.to)?;
    let state = api.node.parts.consensus.state();
    let mut term = state.authority.term;
    if state.authority.phase != Phase::Electing {
        if ask.to.is_some() {
            // An election prefers the target of a planned switchover. If the plan is refused, the
            // election has no preference.
            let plan = Change::PlanSwitchover { term, target: ask.to };
            let _ = api.node.propose(plan).await;
        }
        let because = Because::new("op-failover", "an operator asked for an election");
        // Only a report as the writer of this term counts: a restarted server does not know its
        // former position yet.
        let writer = state.authority.writer;
        let seen = writer.and_then(|w| api.node.parts.health.peers().remove(&w)?.status);
        let seen = seen.filter(|s| s.writer.as_ref().is_some_and(|w| w.term == term));
        let last_seen = seen.and_then(|s| Some(s.server?.flushed));
        let planned = false;
        let change = Change::BeginElection { expect_term: term, last_seen, planned, because };
        propose(&api, change).await?;
        term = term.next();
    }
    if let Some(bytes) = ask.allow_loss {
        propose(&api, Change::AllowLoss { term, bytes }).await?;
    }
    // The client waits for a writer of a later term than this one.
    Ok(Json(json!({ "term": term.0.saturating_sub(1) })))
}

/// Pauses or resumes automation.
///
/// # Errors
/// When the change was not accepted.
pub(crate) async fn set_paused(api: &Api, paused: bool) -> Reply {
    let text =
        if paused { "an operator paused automation" } else { "an operator resumed automation" };
    propose(api, Change::Pause { paused, because: Because::new("op-pause", text) }).await?;
    Ok(Json(json!({ "paused": paused })))
}

async fn pause(State(api): State<Api>) -> Reply {
    set_paused(&api, true).await
}

async fn resume(State(api): State<Api>) -> Reply {
    set_paused(&api, false).await
}

/// Longest time that a request can wait for its result.
pub(super) const WAIT_SECONDS_MAX: u64 = 24 * 60 * 60;

fn default_wait() -> u64 {
    120
}

pub(super) fn wait(seconds: u64) -> Result<Duration, Problem> {
    if seconds > WAIT_SECONDS_MAX {
        return Err(refused(format!("wait_seconds: use {WAIT_SECONDS_MAX} (a day) or less")));
    }
    Ok(Duration::from_secs(seconds))
}

async fn order(
    api: &Api,
    wait: Duration,
    make: impl FnOnce(oneshot::Sender<Result<(), String>>) -> Order,
) -> Result<(), Problem> {
    let (tx, rx) = oneshot::channel();
    let busy = || unavailable("the node is busy with other requests: try again");
    api.node.orders.try_send(make(tx)).map_err(|_| busy())?;
    match tokio::time::timeout(wait, rx).await {
        Ok(Ok(Ok(()))) => Ok(()),
        Ok(Ok(Err(because))) => Err(refused(because)),
        Ok(Err(_)) => Err(refused("a later request replaced this request")),
        Err(_) => Err(Problem(
            StatusCode::GATEWAY_TIMEOUT,
            format!("the request is not done after {} s: see `quorate status`", wait.as_secs()),
        )),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RestartAsk {
    #[serde(default, deserialize_with = "extract::optional_node")]
    node: Option<NodeId>,
    #[serde(default = "default_wait")]
    pub(super) wait_seconds: u64,
}

async fn restart(State(api): State<Api>, Body(ask): Body<RestartAsk>) -> Reply {
    let wait = wait(ask.wait_seconds)?;
    let body = json!({ "node": ask.node, "wait_seconds": ask.wait_seconds });
    if let Some(reply) = forward(&api, ask.node, "/api/restart", body).await {
        return reply;
    }
    let me = api.node.parts.me;
    if api.node.parts.database.is_none() {
        return Err(refused(format!("{me} is a witness: it has no server to restart")));
    }
    let status = api.node.status();
    if status.writer == Some(me) && status.candidates.iter().any(|c| c.eligible) {
        return Err(refused(format!(
            "{me} is the writer: use `quorate restart --rolling`, or `quorate switchover` first"
        )));
    }
    order(&api, wait, Order::Restart).await?;
    Ok(Json(json!({ "node": me })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RebuildAsk {
    #[serde(default, deserialize_with = "extract::optional_node")]
    node: Option<NodeId>,
}

async fn rebuild(State(api): State<Api>, Body(ask): Body<RebuildAsk>) -> Reply {
    rebuild_node(&api, ask.node).await
}

/// Deletes a standby's data and copies the writer's. Without a name, rebuilds this node.
///
/// # Errors
/// The reason why it is impossible.
pub(crate) async fn rebuild_node(api: &Api, node: Option<NodeId>) -> Reply {
    let body = json!({ "node": node });
    if let Some(reply) = forward(api, node, "/api/rebuild", body).await {
        return reply;
    }
    let status = api.node.status();
    // A lost writer's last report may still say that it writes.
    let serving = writes(&status).is_some_and(|writer| writer != status.me);
    if !serving {
        return Err(refused(
            "no other node is the writer: Quorate does not delete a data directory that may be \
             the last one",
        ));
    }
    order(api, Duration::from_secs(30), Order::Rebuild).await?;
    Ok(Json(json!({ "node": status.me })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RemoveAsk {
    #[serde(deserialize_with = "extract::node")]
    pub(super) node: NodeId,
    #[serde(default = "default_wait")]
    pub(super) wait_seconds: u64,
}

async fn remove(State(api): State<Api>, Body(ask): Body<RemoveAsk>) -> Reply {
    remove_node(&api, ask.node, wait(ask.wait_seconds)?).await
}

async fn remove_node(api: &Api, name: NodeId, wait: Duration) -> Reply {
    let needed = api.node.parts.consensus.state().lines_that_need(name);
    if !needed.is_empty() {
        let lines: Vec<String> = needed.iter().map(ToString::to_string).collect();
        return Err(refused(format!(
            "the cluster document needs {name}: first run `quorate config edit`\n{}",
            lines.join("\n")
        )));
    }
    propose(api, Change::Leave { name }).await?;
    let deadline = tokio::time::Instant::now() + wait;
    let mut state = api.node.parts.consensus.watch();
    let left = state.wait_for(|s| !s.authority.cohort().contains(&name));
    match tokio::time::timeout_at(deadline, left).await {
        Ok(Ok(_)) => {}
        Ok(Err(_)) | Err(_) => {
            return Err(Problem(
                StatusCode::GATEWAY_TIMEOUT,
                format!(
                    "{name} is leaving the cluster, but commits still need {name}: too \
                     few other standbys exist. See `quorate status`"
                ),
            ));
        }
    }
    for subsystem in api.subsystems.iter() {
        subsystem.release_node(name, deadline).await?;
    }
    propose(api, Change::RemoveNode { name }).await?;
    // Only now: without its role, a delayed node would replay everything at once.
    if name != api.node.parts.me {
        documents::remove_entry(api, name).await;
    }
    Ok(Json(json!({ "node": name })))
}

async fn standalone(State(api): State<Api>) -> Reply {
    let me = api.node.parts.me;
    if api.node.parts.database.is_none() {
        return Err(refused(format!("{me} is a witness: it has no data directory")));
    }
    let status = api.node.status();
    let is_last =
        status.nodes.len() == 1 && status.voters.len() == 1 && status.nodes.contains_key(&me);
    if !is_last {
        if status.writer == Some(me) {
            return Err(refused(format!(
                "{me} is the writer: run `quorate switchover` first, or let all other nodes leave"
            )));
        }
        let _removed = remove_node(&api, me, Duration::from_secs(60)).await?;
    }
    let released = crate::hand_back::of_running(&api.node, &api.dir, is_last).await;
    let released = released.map_err(|e| unavailable(format!("{e:#}")))?;
    Ok(Json(json!({ "text": released.text, "data_dir": released.data_dir })))
}
