//! The HTTP API: the same routes on the control socket, the web port and links between nodes.
//!
//! GET requests need no token. On the web port, POST requests need the node's admin token
//! (`page::guard`). The operating system guards the control socket, and certificates guard links.
//! `api/openapi.json` describes each route, and tests compare the two.

mod address;
mod alerts;
mod backups;
mod description;
mod documents;
pub mod drills;
mod extract;
mod regions;
mod scrape;
mod settings;
pub mod slots;
mod tables;
mod validation;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use quorate_agent::cluster_status::ClusterStatus;
use quorate_agent::node::wall_millis;
use quorate_agent::{Node, Order};
use quorate_consensus::Kind as ErrorKind;
use quorate_core::authority::{Phase, Switchover};
use quorate_core::slots::DiskLevel;
use quorate_core::state::Change;
use quorate_core::{Answer, Because, NodeId, Term};
use quorate_gateway::Meter;
use quorate_link::{Authority, Kind, LinkStream, Token};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::cli::operate;
use crate::drill::conductor::Conductor;
use crate::http::{Ask, ask};
use crate::page::{self, Live};
use crate::review::Item;
use crate::tables::Tables;
use extract::Body;
use scrape::Scraped;

/// How long to wait for the replicated state to show a proposal whose answer timed out.
const OUTCOME_WAIT: Duration = Duration::from_secs(5);

/// The state that request handlers share.
#[derive(Clone)]
pub struct Api {
    /// The node.
    pub node: Arc<Node>,
    /// Conducts drills, and causes this node's failures in drills.
    pub conductor: Arc<Conductor>,
    /// Reads the gateway's metrics.
    pub meter: Meter,
    /// Open views of the web page.
    pub live: Arc<Live>,
    /// The time of the last request for `/metrics`.
    pub scraped: Arc<Scraped>,
    /// Quorum tables.
    pub tables: Arc<Tables>,
}

/// An error response: a status and a sentence with the reason and what to do.
pub struct Problem(StatusCode, String);

impl Problem {
    /// 401: the token is missing or wrong.
    pub fn unauthorized(because: &str) -> Self {
        Self(StatusCode::UNAUTHORIZED, because.to_owned())
    }

    /// 403: the request came from another website, or without TLS.
    pub fn forbidden(because: &str) -> Self {
        Self(StatusCode::FORBIDDEN, because.to_owned())
    }

    /// 413: the request is too large.
    pub fn too_large(because: impl Into<String>) -> Self {
        Self(StatusCode::PAYLOAD_TOO_LARGE, because.into())
    }

    /// 429: too many attempts, try again later.
    pub fn too_many(because: impl Into<String>) -> Self {
        Self(StatusCode::TOO_MANY_REQUESTS, because.into())
    }

    /// The sentence for people.
    pub fn sentence(&self) -> &str {
        &self.1
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response = (self.0, Json(json!({ "error": self.1 }))).into_response();
        if self.0 == StatusCode::UNAUTHORIZED {
            let bearer = HeaderValue::from_static("Bearer");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, bearer);
        }
        response
    }
}

/// The result of a request handler.
pub type Reply = Result<Json<Value>, Problem>;

fn refused(because: impl Into<String>) -> Problem {
    Problem(StatusCode::CONFLICT, because.into())
}

fn unavailable(because: impl Into<String>) -> Problem {
    Problem(StatusCode::SERVICE_UNAVAILABLE, because.into())
}

/// All routes.
pub fn router(
    node: Arc<Node>,
    conductor: Arc<Conductor>,
    meter: Meter,
    tables: Arc<Tables>,
) -> Router {
    let live: Arc<Live> = Arc::default();
    tokio::spawn(page::trend::keep(meter.clone(), Arc::clone(&live.trend)));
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
        .merge(address::routes())
        .merge(alerts::routes())
        .merge(backups::routes())
        .merge(description::routes())
        .merge(documents::routes())
        .merge(drills::routes())
        .merge(regions::routes())
        .merge(scrape::routes())
        .merge(slots::routes())
        .merge(tables::routes())
        .merge(validation::routes())
        .merge(page::routes())
        .fallback(not_found)
        .method_not_allowed_fallback(method_not_allowed)
        .with_state(Api { node, conductor, meter, live, scraped: Arc::default(), tables })
}

/// Serves the routes on one stream.
pub(crate) async fn serve_stream(router: Router, stream: LinkStream) {
    let service = TowerToHyperService::new(router);
    let served = hyper::server::conn::http1::Builder::new()
        .serve_connection(TokioIo::new(stream), service)
        .await;
    if let Err(e) = served {
        tracing::debug!(error = %e, "a control stream ended");
    }
}

async fn not_found(uri: Uri) -> Problem {
    let text = format!("there is no route {}: /api/openapi.json lists all routes", uri.path());
    Problem(StatusCode::NOT_FOUND, text)
}

async fn method_not_allowed(method: Method, uri: Uri) -> Problem {
    let text = format!("{} does not take {method}: the header `allow` lists methods", uri.path());
    Problem(StatusCode::METHOD_NOT_ALLOWED, text)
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
    let facts = crate::review::Facts {
        status: &api.node.status(),
        document: &state.document(),
        drills: &drills,
        validations: &state.validations,
        lowered,
        scraped: api.scraped.last(),
        at: wall_millis(),
    };
    crate::review::review(&facts)
}

/// Proposes a change of the replicated state.
///
/// # Errors
/// The reason if the change did not take effect, or may not have.
pub(crate) async fn propose(api: &Api, change: Change) -> Result<(), Problem> {
    match api.node.propose(change).await {
        Ok(Answer::Done) => Ok(()),
        Ok(Answer::Refused { because }) => Err(refused(because)),
        Err(e) => Err(unavailable(format!("{e}. {}", e.hint()))),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenAsk {
    minutes: u64,
}

/// Longest life of a join token.
const TOKEN_MINUTES_MAX: u64 = 7 * 24 * 60;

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
struct SwitchoverAsk {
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
struct FailoverAsk {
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
const WAIT_SECONDS_MAX: u64 = 24 * 60 * 60;

fn default_wait() -> u64 {
    120
}

fn wait(seconds: u64) -> Result<Duration, Problem> {
    if seconds > WAIT_SECONDS_MAX {
        return Err(refused(format!("wait_seconds: use {WAIT_SECONDS_MAX} (a day) or less")));
    }
    Ok(Duration::from_secs(seconds))
}

/// Forwards a request to the named node. `None` if the request is for this node.
async fn forward(api: &Api, node: Option<NodeId>, path: &str, body: Value) -> Option<Reply> {
    let node = node.filter(|n| *n != api.node.parts.me)?;
    Some(send(api, node, Ask::post(path, body)).await)
}

/// Fails if the cluster has no node of this name.
fn check_member(api: &Api, node: NodeId) -> Result<(), Problem> {
    if api.node.parts.consensus.state().nodes.contains_key(&node) {
        return Ok(());
    }
    Err(refused(format!("there is no node {node}")))
}

/// Sends a request to another node and returns its answer.
async fn send(api: &Api, node: NodeId, request: Ask) -> Reply {
    check_member(api, node)?;
    let answered = async {
        let stream = api.node.parts.links.dial(node, Kind::Control).await?;
        ask(stream, request).await
    };
    match answered.await {
        Ok((status, value)) if status.is_success() => Ok(Json(value)),
        Ok((status, value)) => {
            let text = value["error"].as_str().unwrap_or("no reason given").to_owned();
            Err(Problem(status, text))
        }
        Err(e) => Err(unavailable(format!("cannot reach {node}: {e:#}"))),
    }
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
struct RestartAsk {
    #[serde(default, deserialize_with = "extract::optional_node")]
    node: Option<NodeId>,
    #[serde(default = "default_wait")]
    wait_seconds: u64,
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
struct RebuildAsk {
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
    let serving = operate::writes(&status).is_some_and(|writer| writer != status.me);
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
struct RemoveAsk {
    #[serde(deserialize_with = "extract::node")]
    node: NodeId,
    #[serde(default = "default_wait")]
    wait_seconds: u64,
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
    tables::drain(api, name, deadline).await?;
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
    if status.writer == Some(me) {
        return Err(refused(format!("{me} is the writer: run `quorate switchover` first")));
    }
    let _removed = remove_node(&api, me, Duration::from_secs(60)).await?;
    crate::cli::recover::release(&api.node).await.map_err(|e| unavailable(format!("{e:#}")))
}

#[cfg(test)]
mod tests;
