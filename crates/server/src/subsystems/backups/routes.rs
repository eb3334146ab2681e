//! Backups over HTTP: any node accepts a request, and the chosen node takes the backup.

use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate_agent::backup;
use quorate_agent::node::wall_millis;
use quorate_core::backup::{BackupId, Kept, Kind};
use quorate_core::document::Document;
use quorate_core::state::{ArchiveChange, Change, WallMillis, folder_name};
use quorate_core::{Because, NodeId, TimelineId};
use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;

use crate::context::{Api, NodeQuery, Reply, forward, propose, send};
use crate::web::client::Ask;
use crate::web::extract::{self, Body, Params};
use crate::web::problem::{Problem, refused, unavailable};

/// How long a node may take to prove that it can use the archive: a file system that is away may block for ever.
const PROBE_WAIT: Duration = Duration::from_secs(20);
/// How long another node may take to answer.
const NODE_WAIT: Duration = Duration::from_secs(25);

/// The routes.
pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/api/backups", get(list).post(begin))
        .route("/api/backups/progress", get(progress))
        .route("/api/backups/flush", post(flush))
        .route("/api/backups/keep", post(keep))
        .route("/api/backups/point", post(point))
        .route("/api/backups/expire", post(expire))
        .route("/api/backups/replace", post(replace))
        .route("/api/backups/new-folder", post(new_folder))
        .route("/api/backups/probe", post(probe))
}

async fn list(State(api): State<Api>) -> Reply {
    if api.node.parts.database.is_none() {
        return send(&api, writer(&api)?, Ask::get("/api/backups")).await;
    }
    let report = backup::report(&api.node).await.map_err(refused)?;
    Ok(Json(json!(report)))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BackupAsk {
    #[serde(default, deserialize_with = "extract::optional_node")]
    node: Option<NodeId>,
    /// Build on no earlier backup.
    #[serde(default)]
    full: bool,
    /// Nodes that Quorate must not choose, because the backup has failed there.
    #[serde(default)]
    avoid: Vec<NodeId>,
}

async fn begin(State(api): State<Api>, Body(ask): Body<BackupAsk>) -> Reply {
    let node = match ask.node {
        Some(node) => node,
        None => {
            backup::chosen(&api.node, &ask.avoid).map_err(|because| refused(because.sentence))?.0
        }
    };
    let body = json!({ "node": node, "full": ask.full });
    if let Some(reply) = forward(&api, Some(node), "/api/backups", body).await {
        return reply;
    }
    let kind = if ask.full { Kind::Full } else { Kind::Incremental };
    backup::begin(&api.node, kind).map(|progress| Json(json!(progress))).map_err(refused)
}

/// The progress of a node's current or last backup.
async fn progress(State(api): State<Api>, Params(ask): Params<NodeQuery>) -> Reply {
    let me = api.node.parts.me;
    if let Some(node) = ask.node.filter(|node| *node != me) {
        let path = format!("/api/backups/progress?node={node}");
        return send(&api, node, Ask::get(path)).await;
    }
    let progress = api.node.backups.progress();
    progress
        .map(|progress| Json(json!(progress)))
        .ok_or_else(|| refused(format!("{me} has taken no backup since it started")))
}

async fn flush(State(api): State<Api>) -> Reply {
    let writer = writer(&api)?;
    if let Some(reply) = forward(&api, Some(writer), "/api/backups/flush", json!({})).await {
        return reply;
    }
    let end = backup::flush(&api.node).await.map_err(refused)?;
    Ok(Json(json!({ "node": writer, "archived": end })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KeepAsk {
    backup: BackupId,
    /// The reason to keep the backup; absent: `keep_days` applies again.
    #[serde(default)]
    because: Option<String>,
    #[serde(default)]
    until: Option<WallMillis>,
}

async fn keep(State(api): State<Api>, Body(ask): Body<KeepAsk>) -> Reply {
    let KeepAsk { backup, because, until } = ask;
    if api.node.parts.database.is_none() {
        let body = json!({ "backup": backup, "because": because, "until": until });
        return send(&api, writer(&api)?, Ask::post("/api/backups/keep", body)).await;
    }
    let kept = because.map(|because| Kept { because, since: wall_millis(), until });
    backup::keep(&api.node, backup, kept).await.map_err(refused)?;
    Ok(Json(json!({ "backup": backup })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PointAsk {
    name: String,
}

async fn point(State(api): State<Api>, Body(PointAsk { name }): Body<PointAsk>) -> Reply {
    let body = json!({ "name": name });
    if let Some(reply) = forward(&api, Some(writer(&api)?), "/api/backups/point", body).await {
        return reply;
    }
    let position = backup::restore_point(&api.node, &name).await.map_err(refused)?;
    Ok(Json(json!({ "name": name, "position": position })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExpireAsk {
    #[serde(default)]
    dry_run: bool,
}

async fn expire(State(api): State<Api>, Body(ExpireAsk { dry_run }): Body<ExpireAsk>) -> Reply {
    let body = json!({ "dry_run": dry_run });
    if let Some(reply) = forward(&api, Some(writer(&api)?), "/api/backups/expire", body).await {
        return reply;
    }
    let expired = backup::expire_for_operator(&api.node, dry_run).await.map_err(refused)?;
    Ok(Json(json!(expired)))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReplaceAsk {
    /// The timeline of the database that `quorate restore --replace` has prepared on this node.
    timeline: TimelineId,
    /// Bytes of WAL that are given up.
    #[serde(default)]
    lost_bytes: u64,
}

async fn replace(State(api): State<Api>, Body(ask): Body<ReplaceAsk>) -> Reply {
    let (ReplaceAsk { timeline, lost_bytes }, node) = (ask, api.node.parts.me);
    let end = backup::check_restored(&api.node, timeline).await.map_err(refused)?;
    let text = format!(
        "an operator replaces the cluster's data with data that {node} restored up to {end}"
    );
    let because = Because::new("R17", text);
    let term = api.node.parts.consensus.state().authority.term;
    propose(&api, Change::Replace { node, timeline, lost_bytes, because }).await?;
    Ok(Json(json!({ "term": term })))
}

/// Moves the cluster to a new folder below `archive.to`. The former one stays as it is.
async fn new_folder(State(api): State<Api>) -> Reply {
    let state = api.node.parts.consensus.state();
    let to = state.document().archive.to;
    let to = to.ok_or_else(|| refused("the cluster has no archive: set archive.to first"))?;
    let suffix = crate::random::folder_suffix().map_err(|e| unavailable(format!("{e:#}")))?;
    let path = |folder: &str| format!("{}/{folder}", to.trim_end_matches('/'));
    let archive = path(&folder_name(&state.cluster_id, &suffix));
    propose(&api, Change::Archive { change: ArchiveChange::Move { suffix } }).await?;
    Ok(Json(json!({ "archive": archive, "former": path(state.archive_folder()) })))
}

/// Witnesses need not reach the archive: they ask the writer.
fn writer(api: &Api) -> Result<NodeId, Problem> {
    api.node.status().writer.ok_or_else(|| unavailable("there is no writer now: try again"))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProbeAsk {
    /// The node that runs the test.
    #[serde(deserialize_with = "extract::node")]
    node: NodeId,
    /// Where the archive is to be.
    to: String,
    /// Nodes that have passed the test, and whose files this node must find.
    #[serde(default)]
    others: Vec<NodeId>,
    /// Remove the test file instead.
    #[serde(default)]
    end: bool,
}

async fn probe(State(api): State<Api>, Body(ask): Body<ProbeAsk>) -> Reply {
    let ProbeAsk { node, to, others, end } = ask;
    let body = json!({ "node": node, "to": to, "others": others, "end": end });
    if let Some(reply) = forward(&api, Some(node), "/api/backups/probe", body).await {
        return reply;
    }
    let probed = async {
        match end {
            true => backup::end_probe(&api.node, to).await,
            false => backup::probe(&api.node, to, &others).await,
        }
    };
    match timeout(PROBE_WAIT, probed).await {
        Ok(done) => done.map_err(refused)?,
        Err(_) => {
            let wait = PROBE_WAIT.as_secs();
            return Err(refused(format!("the archive did not answer within {wait} s")));
        }
    }
    Ok(Json(json!({ "node": node })))
}

/// Checks that every data node can use the archive that a new document names, and that all see the
/// same one. Returns a note for each node that does not answer: a lost archive can be replaced
/// while a node is down.
///
/// # Errors
/// The node that failed the check, and the reason.
pub(crate) async fn check_archive(
    api: &Api,
    before: &Document,
    after: &Document,
) -> Result<Vec<String>, Problem> {
    let Some(to) = after.archive.to.as_ref().filter(|to| before.archive.to.as_ref() != Some(to))
    else {
        return Ok(Vec::new());
    };
    let ask = |node: NodeId, others: &[NodeId], end: bool| {
        let (to, others) = (to.clone(), others.to_vec());
        let asked = probe(State(api.clone()), Body(ProbeAsk { node, to, others, end }));
        async move {
            let answer = timeout(NODE_WAIT, asked).await;
            answer.unwrap_or_else(|_| Err(unavailable(format!("{node} does not answer"))))
        }
    };
    let nodes: Vec<NodeId> = api.node.parts.consensus.state().data_nodes().collect();
    let (mut done, mut notes) = (Vec::new(), Vec::new());
    for node in nodes {
        match ask(node, &done, false).await {
            Ok(_) => done.push(node),
            Err(Problem(StatusCode::SERVICE_UNAVAILABLE, _)) => notes.push(format!(
                "{node} does not answer. Check that {node} can reach {to} when {node} is back"
            )),
            Err(Problem(status, why)) => {
                // This node may have written its file before it failed.
                for node in done.into_iter().chain([node]) {
                    let _ = ask(node, &[], true).await;
                }
                return Err(Problem(status, format!("archive.to: {node} cannot use {to}: {why}")));
            }
        }
    }
    // The test files stay. An archive without any file is one that is not mounted.
    Ok(notes)
}
