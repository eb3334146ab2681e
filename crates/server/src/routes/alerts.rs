//! Routes for alerts, silences and replication lag.

use axum::extract::State;
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate_agent::node::wall_millis;
use quorate_core::NodeId;
use quorate_core::alert::{RULES, Rule, Silence};
use quorate_core::state::Change;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::context::{
    Api, NodeQuery, Reply, check_member, default_minutes, default_points, propose, send,
};
use crate::web::client::Ask;
use crate::web::extract::{self, Body, Params};
use crate::web::problem::{Problem, refused};

/// Longest reason and subject of a silence, in characters. Both are stored in the event history,
/// which `/api/events` returns as a whole.
const SILENCE_CHARS_MAX: usize = 1000;

/// The routes.
pub(super) fn routes() -> Router<Api> {
    Router::new()
        .route("/api/alerts", get(list))
        .route("/api/alerts/rules", get(rules))
        .route("/api/alerts/silence", post(silence))
        .route("/api/alerts/unsilence", post(unsilence))
        .route("/api/lag", get(lag))
}

/// Lists alerts and silences. Asks the coordinator, because only it knows alerts that are about to
/// fire.
async fn list(State(api): State<Api>, Params(ask): Params<NodeQuery>) -> Reply {
    let me = api.node.parts.me;
    let node = ask.node.or_else(|| api.node.parts.consensus.status().leader).unwrap_or(me);
    if node != me {
        let leader = send(&api, node, Ask::get(format!("/api/alerts?node={node}"))).await;
        if leader.is_ok() || ask.node.is_some() {
            return leader;
        }
    }
    let state = api.node.parts.consensus.state();
    let told = quorate_agent::alerts::told(&api.node, &state);
    Ok(Json(json!({ "alerts": told, "silences": state.alerts.silences })))
}

async fn rules() -> Json<Value> {
    Json(definitions())
}

/// The definitions of all alerts as JSON.
pub(super) fn definitions() -> Value {
    let rules: Vec<Value> = RULES
        .iter()
        .map(|rule| {
            json!({
                "rule": rule.rule,
                "severity": rule.severity,
                "hold_seconds": rule.hold.as_secs(),
                "resolve_seconds": rule.resolve.as_secs(),
                "summary": rule.summary,
            })
        })
        .collect();
    json!(rules)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SilenceAsk {
    rule: Option<String>,
    subject: Option<String>,
    minutes: u64,
    because: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct UnsilenceAsk {
    rule: Option<String>,
    subject: Option<String>,
}

fn rule(word: Option<&String>) -> Result<Option<Rule>, Problem> {
    let Some(word) = word else { return Ok(None) };
    let unknown = || {
        let names: Vec<&str> = RULES.iter().map(|r| r.rule.as_str()).collect();
        refused(format!("there is no alert {word}: use one of {}", names.join(", ")))
    };
    Rule::from_word(word).map(Some).ok_or_else(unknown)
}

async fn silence(State(api): State<Api>, Body(ask): Body<SilenceAsk>) -> Reply {
    let rule = rule(ask.rule.as_ref())?;
    check_length("because", &ask.because)?;
    check_length("subject", ask.subject.as_deref().unwrap_or_default())?;
    let until = wall_millis().saturating_add(ask.minutes.saturating_mul(60_000));
    let silence = Silence { rule, subject: ask.subject, until, because: ask.because };
    propose(&api, Change::Silence { silence }).await?;
    Ok(Json(json!({ "until": until })))
}

fn check_length(field: &str, text: &str) -> Result<(), Problem> {
    match text.chars().count() <= SILENCE_CHARS_MAX {
        true => Ok(()),
        false => Err(refused(format!("{field}: use at most {SILENCE_CHARS_MAX} characters"))),
    }
}

async fn unsilence(State(api): State<Api>, Body(ask): Body<UnsilenceAsk>) -> Reply {
    let rule = rule(ask.rule.as_ref())?;
    propose(&api, Change::EndSilence { rule, subject: ask.subject }).await?;
    Ok(Json(json!({})))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LagAsk {
    #[serde(deserialize_with = "extract::node")]
    node: NodeId,
    #[serde(default = "default_minutes")]
    minutes: u64,
    #[serde(default = "default_points")]
    points: usize,
}

/// The lag history of a standby, since this node's process started.
async fn lag(State(api): State<Api>, Params(ask): Params<LagAsk>) -> Reply {
    check_member(&api, ask.node)?;
    let from = wall_millis().saturating_sub(ask.minutes.saturating_mul(60_000));
    let lags = &api.node.lags;
    let points = lags.history(ask.node, from, ask.points);
    Ok(Json(json!({ "node": ask.node, "points": points, "lately": lags.percentiles(ask.node) })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_of_silences_have_a_limit() {
        assert!(check_length("because", &"ü".repeat(SILENCE_CHARS_MAX)).is_ok());
        let long = check_length("because", &"x".repeat(SILENCE_CHARS_MAX + 1));
        assert!(long.is_err_and(|p| p.sentence().starts_with("because: use at most 1000")));
    }
}
