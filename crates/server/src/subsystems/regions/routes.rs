//! Routes for regions. Any node takes the request and forwards it to the writer's node.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate_agent::regions;
use quorate_core::NodeId;
use quorate_core::document::Document;
use quorate_core::region::TableRule;
use quorate_regions::{ConflictFilter, Error, Keep};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::context::{Api, Reply, TOKEN_MINUTES_MAX, send};
use crate::web::client::Ask;
use crate::web::extract::Body;
use crate::web::problem::{Problem, refused, unavailable};

/// The routes.
pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/api/region", get(status))
        .route("/api/region/create", post(create))
        .route("/api/region/token", post(token))
        .route("/api/region/join", post(join))
        .route("/api/region/check", post(check))
        .route("/api/region/conflicts", post(conflicts))
        .route("/api/region/resolve", post(resolve))
        .route("/api/region/parked", post(parked))
        .route("/api/region/discard", post(discard))
        .route("/api/region/compare", post(compare))
        .route("/api/region/remove", post(remove))
}

fn writer(api: &Api) -> Result<NodeId, Problem> {
    api.node.status().writer.ok_or_else(|| unavailable("there is no writer now: try again"))
}

/// Does the work on the writer's node, or sends the request there.
async fn on_writer(api: &Api, ask: Ask, work: impl Future<Output = Result<Value, Error>>) -> Reply {
    let writer = writer(api)?;
    if writer != api.node.parts.me {
        return send(api, writer, ask).await;
    }
    Box::pin(work).await.map(Json).map_err(|error| match error.is_final() {
        true => refused(error.to_string()),
        false => unavailable(format!("{error}: try again")),
    })
}

async fn status(State(api): State<Api>) -> Reply {
    let work = async { Ok(json!(regions::report(&api.node).await?)) };
    on_writer(&api, Ask::get("/api/region"), work).await
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CreateAsk {
    name: String,
    database: String,
}

async fn create(State(api): State<Api>, Body(ask): Body<CreateAsk>) -> Reply {
    let work = async {
        let restart = Box::pin(regions::create(&api.node, &ask.name, &ask.database)).await?;
        Ok(json!({ "region": ask.name, "restart": restart }))
    };
    on_writer(&api, Ask::post("/api/region/create", json!(ask)), work).await
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TokenAsk {
    minutes: u32,
}

async fn token(State(api): State<Api>, Body(ask): Body<TokenAsk>) -> Reply {
    if !(1..=TOKEN_MINUTES_MAX).contains(&u64::from(ask.minutes)) {
        return Err(refused(format!("minutes: use 1 to {TOKEN_MINUTES_MAX} (a week)")));
    }
    let work = async { Ok(json!({ "token": regions::token(&api.node, ask.minutes).await? })) };
    on_writer(&api, Ask::post("/api/region/token", json!(ask)), work).await
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct JoinAsk {
    name: String,
    address: String,
    token: String,
}

async fn join(State(api): State<Api>, Body(ask): Body<JoinAsk>) -> Reply {
    let work = async {
        let has_joined =
            Box::pin(regions::join(&api.node, &ask.name, &ask.address, &ask.token)).await?;
        Ok(json!({ "region": ask.name, "restart": !has_joined }))
    };
    on_writer(&api, Ask::post("/api/region/join", json!(ask)), work).await
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CheckAsk {
    database: String,
    tables: BTreeMap<String, TableRule>,
}

async fn check(State(api): State<Api>, Body(ask): Body<CheckAsk>) -> Reply {
    let work = async {
        regions::check_tables(&api.node, &ask.database, &ask.tables).await?;
        Ok(json!({ "fits": true }))
    };
    on_writer(&api, Ask::post("/api/region/check", json!(ask)), work).await
}

/// Checks that changed rules of a new document fit their tables. Returns notes for the operator.
pub(crate) async fn check_tables(
    api: &Api,
    before: &Document,
    after: &Document,
) -> Result<Vec<String>, Problem> {
    let (before, after) = (&before.regions, &after.regions);
    if let (Some(database), None) = (&before.database, &after.database) {
        return Ok(vec![format!(
            "database {database} keeps Quorate's triggers until you run DROP SCHEMA quorate CASCADE \
             in it"
        )]);
    }
    let Some(database) = after.database.clone().filter(|_| before.tables != after.tables) else {
        return Ok(Vec::new());
    };
    let ask = CheckAsk { database, tables: after.tables.clone() };
    let checked = Box::pin(check(State(api.clone()), Body(ask))).await;
    let _fits = checked
        .map_err(|Problem(status, why)| Problem(status, format!("regions.tables: {why}")))?;
    let note = "the streams between regions wait until all regions have the same [regions.tables]";
    Ok(before.peers.iter().take(1).map(|_| note.to_owned()).collect())
}

/// A POST, because the answer has row values: the page's port then requires the admin token.
async fn conflicts(State(api): State<Api>, Body(ask): Body<ConflictFilter>) -> Reply {
    let work = async { Ok(json!(regions::admin(&api.node).await?.conflicts(&ask).await?)) };
    on_writer(&api, Ask::post("/api/region/conflicts", json!(ask)), work).await
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResolveAsk {
    id: i64,
    keep: Keep,
}

async fn resolve(State(api): State<Api>, Body(ask): Body<ResolveAsk>) -> Reply {
    let work = async {
        regions::resolve(&api.node, ask.id, ask.keep).await?;
        Ok(json!({ "id": ask.id }))
    };
    on_writer(&api, Ask::post("/api/region/resolve", json!(ask)), work).await
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ParkedAsk {
    #[serde(default)]
    table: Option<String>,
    #[serde(default)]
    retry: bool,
}

async fn parked(State(api): State<Api>, Body(ask): Body<ParkedAsk>) -> Reply {
    let work =
        async { Ok(json!(regions::parked(&api.node, ask.table.as_deref(), ask.retry).await?)) };
    on_writer(&api, Ask::post("/api/region/parked", json!(ask)), work).await
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DiscardAsk {
    table: String,
    key: Vec<String>,
}

async fn discard(State(api): State<Api>, Body(ask): Body<DiscardAsk>) -> Reply {
    let work = async {
        regions::discard(&api.node, &ask.table, &ask.key).await?;
        Ok(json!({ "discarded": true }))
    };
    on_writer(&api, Ask::post("/api/region/discard", json!(ask)), work).await
}

async fn compare(State(api): State<Api>) -> Reply {
    let work = async { Ok(json!({ "at": regions::admin(&api.node).await?.compare_now().await? })) };
    on_writer(&api, Ask::post("/api/region/compare", json!({})), work).await
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RemoveAsk {
    name: String,
    heir: String,
}

async fn remove(State(api): State<Api>, Body(ask): Body<RemoveAsk>) -> Reply {
    let work = async {
        regions::admin(&api.node).await?.remove(&ask.name, &ask.heir).await?;
        Ok(json!({ "region": ask.name }))
    };
    on_writer(&api, Ask::post("/api/region/remove", json!(ask)), work).await
}
