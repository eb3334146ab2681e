//! Routes for changes of the lead.

use quorate_agent::features::follow::call::{self, Ask, call, pair, unexpected, with_token};
use quorate_agent::features::follow::foreign;
use quorate_agent::features::follow::login::Login;
use quorate_api::Empty;
use quorate_api::follow::{
    Follow, FollowRequest, FollowerCopy, FollowerName, ForgetFollower, Lead, LeadRequest,
    RemoveFollower, ReturnLead,
};
use quorate_core::Secret;
use quorate_core::state::{LeadChange, Partner, Source, State};
use quorate_link::{Authority, Token};

use super::lead::{attempt, current, waiting};
use crate::context::{Api, Reply, Routes, propose};
use crate::web::problem::{Problem, refused, unavailable};

pub(super) fn routes() -> Routes {
    Routes::default()
        .on::<Lead>(lead)
        .on::<ReturnLead>(give_back)
        .on::<Follow>(follow)
        .on::<ForgetFollower>(forget)
        .on::<RemoveFollower>(remove)
        .on::<FollowerCopy>(copy)
}

async fn lead(api: Api, ask: LeadRequest) -> Reply<Lead> {
    // A caller that disconnects after the other cluster has stopped must not leave both idle.
    let attempt = tokio::spawn(async move { Box::pin(attempt(&api.agent, ask)).await });
    attempt.await.map_err(|e| unavailable(e.to_string()))?
}

async fn give_back(api: Api, (): ()) -> Reply<ReturnLead> {
    let state = current(&api.node).await?;
    let partner = state.lead.partner().ok_or_else(|| refused("no cluster follows this one"))?;
    let Some((_, address)) = api.agent.following.remote_status(partner) else {
        return waiting([format!("cannot reach cluster {}", partner.id)]);
    };
    match call(&address, partner, Ask::TakeBack)
        .await
        .map_err(|why| unavailable(why.to_string()))?
        .0
    {
        call::Reply::Tried(answer) => Ok(answer),
        _ => Err(unavailable(unexpected().to_string())),
    }
}

async fn copy(api: Api, (): ()) -> Reply<FollowerCopy> {
    quorate_agent::features::follow::own_copy(&api.agent.following).await.map_err(refused)
}

async fn forget(api: Api, (): ()) -> Reply<ForgetFollower> {
    propose(&api, LeadChange::Forget.into()).await.map(|()| Empty {})
}

async fn remove(api: Api, FollowerName { cluster }: FollowerName) -> Reply<RemoveFollower> {
    propose(&api, LeadChange::Remove { cluster }.into()).await.map(|()| Empty {})
}

async fn follow(api: Api, ask: FollowRequest) -> Reply<Follow> {
    let state = current(&api.node).await?;
    let lead = &state.lead;
    if lead.leads() {
        return Err(refused(
            "this cluster leads, as far as it knows. `quorate lead` in its follower swaps both; \
             `quorate init --follow` makes a new follower",
        ));
    }
    if let Some(text) = ask.server {
        let source = other_login(&state, text, ask.token).await?;
        return propose(&api, LeadChange::Follow { source, number: lead.number }.into())
            .await
            .map(|()| Empty {});
    }
    let (partner, number) = match (ask.address, &lead.superseded_by) {
        (Some(address), _) => pair_anew(&state, &address, &ask.token.unwrap_or_default()).await?,
        (None, None) => return Ok(Empty {}),
        (None, Some(claim)) => match lead.partner().filter(|partner| partner.id == claim.cluster) {
            Some(partner) => (partner.clone(), lead.number),
            None => {
                return Err(refused(format!(
                    "this cluster has no link to cluster {}: run `quorate token --follower` there, and \
                 `quorate follow HOST:6433` here",
                    claim.cluster
                )));
            }
        },
    };
    propose(&api, LeadChange::Follow { source: Source::Cluster(partner), number }.into()).await?;
    Ok(Empty {})
}

/// The same foreign database, with other hosts or another password.
async fn other_login(
    state: &State,
    text: String,
    password: Option<String>,
) -> Result<Source, Problem> {
    if !matches!(state.lead.source(), Some(Source::Server { .. })) {
        return Err(refused("this cluster follows no foreign server: name a cluster as HOST:6433"));
    }
    let login = Login::parse(&text, password.as_deref()).map_err(refused)?;
    foreign::best(&login, state.system_id).await.map_err(refused)?;
    Ok(Source::Server { hosts: login.hosts, login: Secret(text), password: password.map(Secret) })
}

async fn pair_anew(state: &State, address: &str, token: &str) -> Result<(Partner, u64), Problem> {
    let failed = |why| refused(format!("cannot follow the cluster at {address}: {why}"));
    let token: Token = token.parse().map_err(|e| failed(format!("{e}")))?;
    let inspect = Ask::Inspect { cluster: state.cluster_id.clone() };
    let theirs = with_token(address, &token, inspect).await.map_err(failed)?.system_id;
    if Some(theirs) != state.system_id {
        return Err(failed(format!(
            "it has another database (system identifier {theirs}). Nothing has changed"
        )));
    }
    let own = Authority::from_pem(&state.ca.certificate, &state.ca.key);
    let own = own.map_err(|e| unavailable(e.to_string()))?;
    pair(address, &token, &own, state.places()).await.map_err(failed)
}
