//! Routes for drills. Any node takes the request and forwards it to a node that the failure spares,
//! which conducts the drill.

use std::time::Duration;

use axum::extract::State;
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate_agent::node::wall_millis;
use quorate_core::NodeId;
use quorate_core::drill::Drill;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::context::{Api, Reply, forward};
use crate::drill::conductor::Room;
use crate::drill::faults::Fault;
use crate::drill::plan::{self, Plan};
use crate::drill::{Progress, Report, WAIT, WAIT_MAX};
use crate::web::extract::{self, Body};
use crate::web::problem::{Problem, refused};

/// The routes.
pub(super) fn routes() -> Router<Api> {
    Router::new()
        .route("/api/drills", get(list))
        .route("/api/drill", post(begin))
        .route("/api/drill/plan", post(plan))
        .route("/api/drill/progress", post(progress))
        .route("/api/drill/abort", post(abort))
        .route("/api/drill/fault", post(fault))
        .route("/api/drill/heal", post(heal))
        .route("/api/drill/stage", post(stage))
        .route("/api/drill/clear", post(clear))
        .route("/api/drill/canary", post(canary))
}

async fn list(State(api): State<Api>) -> Json<Value> {
    let state = api.node.parts.consensus.state();
    Json(json!({ "under_way": state.drill, "past": state.drills }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DrillAsk {
    drill: Drill,
    #[serde(default = "default_drill_wait")]
    wait_seconds: u64,
    /// The node that conducts the drill. The first node that gets the request chooses it.
    #[serde(default, deserialize_with = "extract::optional_node")]
    conductor: Option<NodeId>,
}

fn default_drill_wait() -> u64 {
    WAIT.as_secs()
}

fn planned(api: &Api, drill: Drill) -> Result<Plan, Problem> {
    let document = api.node.parts.consensus.state().document();
    plan::plan(drill, &api.node.status(), &document)
        .map_err(|why| refused(format!("the drill {drill} cannot run now: {why}")))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PlanAsk {
    drill: Drill,
}

async fn plan(State(api): State<Api>, Body(ask): Body<PlanAsk>) -> Reply {
    planned(&api, ask.drill).map(|plan| Json(json!(plan)))
}

async fn begin(State(api): State<Api>, Body(ask): Body<DrillAsk>) -> Reply {
    begin_asked(&api, ask).await
}

/// Begins a drill with default options.
///
/// # Errors
/// The reason why the drill cannot run now.
pub(crate) async fn begin_drill(api: &Api, drill: Drill) -> Reply {
    begin_asked(api, DrillAsk { drill, wait_seconds: default_drill_wait(), conductor: None }).await
}

async fn begin_asked(api: &Api, ask: DrillAsk) -> Reply {
    let wait = Duration::from_secs(ask.wait_seconds);
    if wait > WAIT_MAX {
        return Err(refused(format!("wait_seconds: use at most {}", WAIT_MAX.as_secs())));
    }
    // Check this node's copy of the state first: during another drill, proposals may get no answer.
    let state = api.node.parts.consensus.state();
    state.may_drill(wall_millis()).map_err(refused)?;
    let mut plan = planned(api, ask.drill)?;
    let conductor = ask.conductor.unwrap_or(plan.conductor);
    if conductor == plan.victim && ask.drill != Drill::Restore {
        return Err(refused(format!(
            "{conductor} cannot run this drill: the drill makes {conductor} fail"
        )));
    }
    plan.conductor = conductor;
    let wait_seconds = ask.wait_seconds;
    let body = json!({ "drill": ask.drill, "wait_seconds": wait_seconds, "conductor": conductor });
    if let Some(reply) = forward(api, Some(conductor), "/api/drill", body).await {
        return reply;
    }
    let id = api.conductor.begin(plan, wait).await.map_err(refused)?;
    Ok(Json(json!({ "id": id, "conductor": conductor })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NodeQuery {
    #[serde(default, deserialize_with = "extract::optional_node")]
    node: Option<NodeId>,
}

async fn progress(State(api): State<Api>, Body(ask): Body<NodeQuery>) -> Reply {
    progress_of(&api, ask.node).await
}

/// The report of a finished drill, from the node that conducted it. Nodes keep only their last
/// report.
///
/// # Errors
/// When the report does not exist any more.
pub(crate) async fn report(api: &Api, id: u64) -> Result<Report, Problem> {
    let state = api.node.parts.consensus.state();
    let conductor = match state.drills.iter().find(|d| d.id == id) {
        Some(record) => record.conductor,
        None if state.drill.as_ref().is_some_and(|d| d.id == id) => {
            return Err(refused("this drill is still running: its report follows at the end"));
        }
        None => return Err(refused("there is no record of a drill with this number")),
    };
    let Json(value) = progress_of(api, Some(conductor)).await?;
    let progress: Option<Progress> = serde_json::from_value(value).ok();
    let report = progress.filter(|p| p.id == id).and_then(|p| p.report);
    report.map(|r| *r).ok_or_else(|| {
        refused(format!(
            "{conductor} does not have this report any more: a node keeps only its last \
             report, and only until Quorate restarts. Open the file that `quorate drill` wrote"
        ))
    })
}

async fn progress_of(api: &Api, node: Option<NodeId>) -> Reply {
    let body = json!({ "node": node });
    if let Some(reply) = forward(api, node, "/api/drill/progress", body).await {
        return reply;
    }
    let progress = api.conductor.progress();
    progress.map(|p| Json(json!(p))).ok_or_else(|| refused("this node has not run a drill"))
}

async fn abort(State(api): State<Api>, Body(ask): Body<NodeQuery>) -> Reply {
    abort_drill(&api, ask.node).await
}

/// Ends the drill under way.
///
/// # Errors
/// When no drill is under way, or the conducting node does not answer.
pub(crate) async fn abort_drill(api: &Api, node: Option<NodeId>) -> Reply {
    let state = api.node.parts.consensus.state();
    let conductor = node.or_else(|| state.drill.as_ref().map(|d| d.conductor));
    if conductor.is_none() {
        return Err(refused("no drill is running"));
    }
    let body = json!({ "node": conductor });
    if let Some(reply) = forward(api, conductor, "/api/drill/abort", body).await {
        return reply;
    }
    match api.conductor.abort().await {
        true => Ok(Json(json!({ "conductor": api.node.parts.me }))),
        false => Err(refused(
            "this node no longer runs a drill. Failures that a drill injected on other nodes \
             end automatically within a minute",
        )),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FaultAsk {
    fault: Fault,
}

async fn fault(State(api): State<Api>, Body(ask): Body<FaultAsk>) -> Reply {
    api.conductor.faults().begin(ask.fault).await.map_err(refused)?;
    Ok(Json(json!({})))
}

async fn heal(State(api): State<Api>) -> Reply {
    Ok(Json(json!({ "kept_bytes": api.conductor.faults().heal().await })))
}

async fn stage(State(api): State<Api>, Body(room): Body<Room>) -> Reply {
    api.conductor.stage(&room).await.map(Json).map_err(refused)
}

async fn clear(State(api): State<Api>) -> Reply {
    api.conductor.clear().await.map(Json).map_err(refused)
}

async fn canary(State(api): State<Api>) -> Reply {
    let canary = quorate_agent::backup::canary(&api.node).await.map_err(refused)?;
    Ok(Json(json!(canary)))
}
