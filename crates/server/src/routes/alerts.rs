//! Routes for alerts, silences and replication lag.

use quorate_agent::node::wall_millis;
use quorate_api::Empty;
use quorate_api::alerts::{
    AlertList, AlertRuleDefinition, AlertRules, Alerts, SILENCE_CHARS_MAX, Silence, SilenceEnd,
    SilenceRequest, Unsilence, UnsilenceRequest,
};
use quorate_api::cluster::NodeQuery;
use quorate_api::lag::{Lag, LagHistory, LagQuery};
use quorate_core::alert::{self, RULES, Rule};
use quorate_core::state::Change;

use crate::context::{Api, Reply, Routes, check_member, propose, send};
use crate::web::problem::{Problem, refused};

/// The routes.
pub(super) fn routes() -> Routes {
    Routes::default()
        .on::<Alerts>(list)
        .on::<AlertRules>(rules)
        .on::<Silence>(silence)
        .on::<Unsilence>(unsilence)
        .on::<Lag>(lag)
}

/// Lists alerts and silences. Asks the coordinator, because only it knows alerts that are about to
/// fire.
async fn list(api: Api, ask: NodeQuery) -> Reply<Alerts> {
    let me = api.node.parts.me;
    let node = ask.node.or_else(|| api.node.parts.consensus.status().leader).unwrap_or(me);
    if node != me {
        let leader = send::<Alerts>(&api, node, &NodeQuery { node: Some(node) }).await;
        if leader.is_ok() || ask.node.is_some() {
            return leader;
        }
    }
    let state = api.node.parts.consensus.state();
    let told = quorate_agent::features::alerts::told(&api.agent.alerts, &state);
    Ok(AlertList { alerts: told, silences: state.alerts.silences.clone() })
}

async fn rules(_: Api, (): ()) -> Reply<AlertRules> {
    let definitions = RULES.iter().map(|rule| AlertRuleDefinition {
        rule: rule.rule,
        severity: rule.severity,
        hold_seconds: rule.hold.as_secs(),
        resolve_seconds: rule.resolve.as_secs(),
        summary: rule.summary.to_owned(),
    });
    Ok(definitions.collect())
}

fn rule(word: Option<&String>) -> Result<Option<Rule>, Problem> {
    let Some(word) = word else { return Ok(None) };
    let unknown = || {
        let names: Vec<&str> = RULES.iter().map(|r| r.rule.as_str()).collect();
        refused(format!("there is no alert {word}: use one of {}", names.join(", ")))
    };
    Rule::from_word(word).map(Some).ok_or_else(unknown)
}

async fn silence(api: Api, ask: SilenceRequest) -> Reply<Silence> {
    let rule = rule(ask.rule.as_ref())?;
    check_length("because", &ask.because)?;
    check_length("subject", ask.subject.as_deref().unwrap_or_default())?;
    let until = wall_millis().saturating_add(ask.minutes.saturating_mul(60_000));
    let silence = alert::Silence { rule, subject: ask.subject, until, because: ask.because };
    propose(&api, Change::Silence { silence }).await?;
    Ok(SilenceEnd { until })
}

fn check_length(field: &str, text: &str) -> Result<(), Problem> {
    match text.chars().count() <= SILENCE_CHARS_MAX {
        true => Ok(()),
        false => Err(refused(format!("{field}: use at most {SILENCE_CHARS_MAX} characters"))),
    }
}

async fn unsilence(api: Api, ask: UnsilenceRequest) -> Reply<Unsilence> {
    let rule = rule(ask.rule.as_ref())?;
    propose(&api, Change::EndSilence { rule, subject: ask.subject }).await?;
    Ok(Empty {})
}

/// The lag history of a standby, since this node's process started.
async fn lag(api: Api, ask: LagQuery) -> Reply<Lag> {
    check_member(&api, ask.node)?;
    let from = wall_millis().saturating_sub(ask.minutes.saturating_mul(60_000));
    let lags = &api.agent.lags;
    let points = lags.history(ask.node, from, ask.points);
    Ok(LagHistory { node: ask.node, points, lately: lags.percentiles(ask.node) })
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
