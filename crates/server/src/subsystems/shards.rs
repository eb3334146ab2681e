//! A database that Citus shards over several clusters.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use maud::html;
use quorate_agent::Agent;
use quorate_api::shards::{
    CreateShards, CreateShardsRequest, GroupReport, JoinShards, JoinShardsRequest, LeaveShards,
    RemoveWorker, RemoveWorkerRequest, ResumeShards, ResumeShardsRequest, ShardGroups, ShardsPoint,
    ShardsPointRequest, ShardsToken,
};
use quorate_api::status::ClusterStatus;
use quorate_api::{Empty, Endpoint};
use quorate_core::document::Document;
use quorate_core::finding::Finding;
use quorate_core::shards::{AREA, findings, preloads_citus};
use quorate_shards::{Admit, Call, Context, commands, join, point};
use quorate_sql::Error;
use serde::Deserialize;

use super::REPORT_EVERY;
use crate::context::{Api, Panel, RemoteCall, Reply, Routes, Subsystem, on_writer};
use crate::exposition::{Out, gauge};
use crate::latest::Latest;
use crate::markup::Head::Text;
use crate::markup::{head, prose, wide};
use crate::web::problem::{Problem, refused};

/// How long the page waits for the writers of all groups.
const GROUPS_WAIT: std::time::Duration = std::time::Duration::from_millis(800);

pub(super) struct Shards {
    /// `None` on a witness.
    context: Option<Arc<Context>>,
    shown: Latest<Vec<GroupReport>>,
}

impl Shards {
    pub(super) fn new(agent: &Arc<Agent>) -> Self {
        Self { context: Context::new(agent), shown: Latest::default() }
    }
}

impl Subsystem for Shards {
    fn start(self: Arc<Self>) {
        self.context.iter().for_each(quorate_shards::start);
    }

    fn routes() -> Routes {
        Routes::default()
            .on::<ShardGroups>(groups)
            .on::<CreateShards>(create)
            .on::<ShardsToken>(token)
            .on::<JoinShards>(join)
            .on::<RemoveWorker>(remove)
            .on::<LeaveShards>(leave)
            .on::<ShardsPoint>(point)
            .on::<ResumeShards>(resume)
    }

    fn findings(&self) -> Vec<Finding> {
        self.context.as_deref().map(Context::findings).unwrap_or_default()
    }

    fn metrics(&self, _: &ClusterStatus, out: &mut Out<'_>) -> fmt::Result {
        let groups = self.context.as_deref().map(Context::reachable).unwrap_or_default();
        if groups.is_empty() {
            return Ok(());
        }
        let series =
            groups.iter().map(|(name, is_up)| (vec![("group", name.as_str())], f64::from(*is_up)));
        out.all(
            &gauge("quorate_shard_group_up", "1 if this node hears the writer of another group."),
            series,
        )
    }

    fn panel<'a>(&'a self, api: &'a Api, _: &'a ClusterStatus) -> BoxFuture<'a, Option<Panel>> {
        Box::pin(async {
            let own = api.node.parts.consensus.state().shards.clone()?;
            let api = api.clone();
            let ask = async move { groups(api, ()).await.ok() };
            let reports = self.shown.get(REPORT_EVERY, GROUPS_WAIT, ask).await.unwrap_or_default();
            let line = format!(
                "This cluster is `{}`, one of {} groups of database `{}`",
                own.group,
                own.roster.groups.len(),
                own.database
            );
            let table = html! { table {
                (head(&GroupReport::HEADINGS.map(Text)))
                tbody { @for group in &reports { tr { @for cell in group.cells() { td { (cell) } } } } }
            } };
            let details = html! { section {
                h2 { "Groups" } p { (prose(&line)) "." }
                @if reports.is_empty() { p { (prose("A group is slow to answer: see `quorate shards status`.")) } }
                @else { (wide("Groups", &table)) }
                @for trouble in reports.iter().flat_map(GroupReport::troubles) { p { (prose(&trouble)) } }
            } };
            Some(Panel { area: AREA, title: "Shards", line, details })
        })
    }

    fn serve_call(&self, call: RemoteCall) -> BoxFuture<'_, Option<RemoteCall>> {
        Box::pin(async {
            let Ok(request) = Call::deserialize(&call.message) else { return Some(call) };
            let RemoteCall { stream, door, .. } = call;
            let admit: Admit =
                Box::new(move |session, address| door.admit(Box::new(session), address));
            Box::pin(quorate_shards::serve(self.context.clone()?, request, stream, admit)).await;
            None
        })
    }

    fn check_document<'a>(
        &'a self,
        api: &'a Api,
        before: &'a Document,
        after: &'a Document,
    ) -> BoxFuture<'a, Result<Vec<String>, Problem>> {
        Box::pin(async {
            let Some(own) = api.node.parts.consensus.state().shards.clone() else {
                return Ok(Vec::new());
            };
            if !preloads_citus(&after.postgresql) {
                return Err(refused(
                    "postgresql.shared_preload_libraries: this cluster has shards, so keep citus",
                ));
            }
            let known = findings(&own, before);
            Ok(findings(&own, after)
                .iter()
                .filter(|it| !known.contains(it))
                .map(Finding::text)
                .collect())
        })
    }
}

/// Does a request's work on the writer's node.
async fn with_context<'a, E: Endpoint, F: Future<Output = Result<E::Response, Error>>>(
    api: &'a Api,
    ask: &E::Request,
    work: impl FnOnce(&'a Arc<Context>) -> F,
) -> Reply<E> {
    let context = api.subsystem::<Shards>()?.context.as_ref();
    let no_data = || Error::Refused("a witness has no PostgreSQL".to_owned());
    on_writer::<E, _>(api, ask, |_| async move { Ok(work(context.ok_or_else(no_data)?).await?) })
        .await
}

async fn groups(api: Api, (): ()) -> Reply<ShardGroups> {
    // Any data node answers, so that this works while its own group has no writer.
    let _perhaps_outdated =
        tokio::time::timeout(REPORT_EVERY, api.node.parts.consensus.read()).await;
    match &api.subsystem::<Shards>()?.context {
        Some(context) => Ok(commands::reports(context).await),
        None => {
            with_context::<ShardGroups, _>(&api, &(), |it| async {
                Ok(commands::reports(it).await)
            })
            .await
        }
    }
}

async fn create(api: Api, ask: CreateShardsRequest) -> Reply<CreateShards> {
    with_context::<CreateShards, _>(&api, &ask, |it| join::create(it, &ask)).await
}

async fn token(api: Api, (): ()) -> Reply<ShardsToken> {
    with_context::<ShardsToken, _>(&api, &(), |it| commands::token(it)).await
}

async fn join(api: Api, ask: JoinShardsRequest) -> Reply<JoinShards> {
    with_context::<JoinShards, _>(&api, &ask, |it| join::join(it, &ask)).await
}

async fn remove(api: Api, ask: RemoveWorkerRequest) -> Reply<RemoveWorker> {
    with_context::<RemoveWorker, _>(&api, &ask, |it| async {
        commands::remove(it, &ask).await.map(|()| Empty {})
    })
    .await
}

async fn leave(api: Api, (): ()) -> Reply<LeaveShards> {
    with_context::<LeaveShards, _>(&api, &(), |it| async {
        commands::leave(it).await.map(|()| Empty {})
    })
    .await
}

async fn point(api: Api, ask: ShardsPointRequest) -> Reply<ShardsPoint> {
    with_context::<ShardsPoint, _>(&api, &ask, |it| point::create(it, &ask.name)).await
}

async fn resume(api: Api, ask: ResumeShardsRequest) -> Reply<ResumeShards> {
    with_context::<ResumeShards, _>(&api, &ask, |it| async {
        point::resume(it, ask.allow_loss).await.map(|()| Empty {})
    })
    .await
}
