//! An operator's requests about groups that exist.

use std::sync::Arc;

use quorate_agent::node::wall_millis;
use quorate_api::cluster::JoinToken;
use quorate_api::shards::{GroupFacts, GroupReport, RemoveWorkerRequest};
use quorate_core::because::list;
use quorate_core::role::Role;
use quorate_core::shards::{COORDINATOR, Group, Stage, worker_token};
use quorate_core::state::Change;
use quorate_link::Token;
use quorate_sql::Error;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::call::{Ask, call_writer, silent};
use crate::citus;
use crate::context::{Context, refused};
use crate::limits::{REPORT_WAIT, TOKEN_VALIDITY_MS};

/// A reference table has a copy in every group.
const SHARDS: &str = "
    SELECT count(*) FROM pg_dist_placement JOIN pg_dist_local_group USING (groupid) JOIN pg_dist_shard USING (shardid)
        JOIN pg_dist_partition USING (logicalrelid) WHERE repmodel <> 't'";

const WITHOUT_KEY: &str = "
    SELECT c.oid::regclass::text FROM pg_dist_partition JOIN pg_class c ON c.oid = logicalrelid
    WHERE repmodel <> 't' AND colocationid <> 0 AND relkind = 'r' AND pg_get_replica_identity_index(c.oid) IS NULL ORDER BY 1";

/// Asks all groups' writers at once. The coordinator comes first.
pub async fn reports(context: &Arc<Context>) -> Vec<GroupReport> {
    let ask = |(name, Group { cluster, stage, .. }): (String, Group)| {
        let context = Arc::clone(context);
        async move {
            let answer = timeout(REPORT_WAIT, call_writer(&context, &name, Ask::Facts))
                .await
                .map_err(silent)
                .and_then(|it| it);
            let problem = answer.as_ref().err().map(ToString::to_string);
            GroupReport {
                name,
                cluster,
                stage,
                problem,
                facts: answer.ok().map(|(facts, _)| facts),
            }
        }
    };
    let groups = context.record().map(|it| it.roster.groups).unwrap_or_default();
    let mut all = groups.into_iter().map(ask).collect::<JoinSet<_>>().join_all().await;
    all.sort_by_key(|it| (it.name != COORDINATOR, it.name.clone()));
    if let Some((name, why)) = all.first().and_then(|it| it.facts.as_ref()?.stuck.clone())
        && let Some(report) = all.iter_mut().find(|it| it.name == name)
    {
        report.problem.get_or_insert(why);
    }
    all
}

/// This writer's facts.
pub(crate) async fn facts(context: &Context) -> Result<GroupFacts, Error> {
    let record = context.record()?;
    let status = context.agent.status();
    let db = context.open(&record.database).await?;
    let stuck = context.memory().stuck.clone();
    let standbys =
        status.nodes.iter().filter(|(name, it)| **name != status.me && it.role != Role::Delayed);
    let lag_ms = standbys.filter_map(|(_, it)| it.lag).map(|lag| lag.replay_ms).max();
    Ok(GroupFacts {
        writer: status.me,
        lag_ms,
        shards: db.value(SHARDS, &[]).await?,
        bytes: db.value("pg_database_size(current_database())", &[]).await?,
        held: record.is_held,
        point: citus::mark(&db, citus::POINT).await?,
        findings: status.findings,
        stuck,
    })
}

/// Makes a token for one worker.
///
/// # Errors
/// [`Error::Refused`].
pub async fn token(context: &Context) -> Result<JoinToken, Error> {
    context.coordinator()?;
    let token = Token::generate(context.node.parts.links.pins().signing).map_err(refused)?;
    let expires = wall_millis() + TOKEN_VALIDITY_MS;
    context
        .node
        .commit(Change::AddToken { hash: worker_token(&token.secret_hash()), expires })
        .await
        .map_err(refused)?;
    let link = context.state().nodes.get(&context.node.parts.me).map(|it| it.link.clone());
    Ok(JoinToken { token: token.to_string(), expires, link })
}

/// Records that a worker is to be drained and removed, or to stay.
///
/// # Errors
/// Any [`Error`].
pub async fn remove(context: &Context, ask: &RemoveWorkerRequest) -> Result<(), Error> {
    let mut record = context.coordinator()?;
    let name = &ask.name;
    if record.is_held {
        return Err(refused(crate::relay::HELD));
    }
    let group = record.roster.groups.get_mut(name).filter(|_| name != COORDINATOR);
    let group = group.ok_or_else(|| {
        refused(format!("there is no worker {name}: see `quorate shards status`"))
    })?;
    group.token_hash.clear();
    let keyless: Vec<String> = context.open(&record.database).await?.list(WITHOUT_KEY, &[]).await?;
    group.stage = match (ask.cancel, ask.block_writes) {
        (true, _) => Stage::Joining,
        (false, true) => Stage::DrainingBlocked,
        (false, false) if keyless.is_empty() => Stage::Draining,
        (false, false) => {
            return Err(refused(format!(
                "shards move under writes only with a primary key: give {} one, or add --block-writes",
                list(keyless)
            )));
        }
    };
    context
        .save(
            record,
            &format!(
                "an operator {} the worker {name}",
                if ask.cancel { "keeps" } else { "removes" }
            ),
        )
        .await
}

/// Forgets the other groups.
///
/// # Errors
/// [`Error::Refused`] while one of them answers this cluster.
pub async fn leave(context: &Context) -> Result<(), Error> {
    let record = context.record()?;
    let others: Vec<_> = record
        .roster
        .groups
        .keys()
        .filter(|name| **name != record.group && context.best(name).is_ok())
        .collect();
    if !others.is_empty() {
        return Err(refused(format!(
            "this cluster still works with {}: use `quorate shards remove` in the coordinator",
            list(others)
        )));
    }
    context
        .put(Some(record.revision), None, "an operator ended this cluster's part in the shards")
        .await
}
