//! Looks for what Citus has left behind, and for groups that this node cannot reach.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::finding::Finding;
use quorate_core::shards::{self, AREA};
use quorate_sql::{Error, Session};
use tokio::time::{Instant, timeout};

use crate::context::Context;
use crate::limits::{GROUP_WAIT, LEFT_OVER_AFTER, LOOK_EVERY, REPORT_WAIT};

const PREPARED: &str =
    "SELECT count(*) FROM pg_prepared_xacts WHERE prepared < now() - $1::interval";

/// A move holds its snapshot on a replication connection while it copies, and its slots are idle then.
const SLOTS: &str = "
    SELECT slot_name FROM pg_replication_slots WHERE slot_name ~ '^citus_shard_' AND NOT active AND (pg_is_in_recovery()
        OR NOT EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'walsender' AND datname = database))";

/// A finding, and for how long it must last to be reported.
type Sighting = (Finding, Duration);

/// Runs until the process ends.
pub(crate) async fn run(context: Arc<Context>) {
    let mut since = BTreeMap::new();
    let mut session = None;
    loop {
        quorate_tasks::tick(LOOK_EVERY).await;
        let mut seen = of_groups(&context);
        // Other findings report a server that does not answer.
        if let Ok(Ok(found)) =
            timeout(REPORT_WAIT, Box::pin(of_server(&context, &mut session))).await
        {
            seen.extend(found);
        }
        let key = |finding: &Finding| (finding.id.clone(), finding.subject.clone());
        since = seen
            .iter()
            .map(|(it, _)| (key(it), since.get(&key(it)).copied().unwrap_or_else(Instant::now)))
            .collect();
        seen.retain(|(finding, least)| since[&key(finding)].elapsed() >= *least);
        context.memory().findings = seen.into_iter().map(|(finding, _)| finding).collect();
    }
}

fn of_groups(context: &Context) -> Vec<Sighting> {
    let state = context.state();
    let me = context.node.parts.me;
    let Some(record) = &state.shards else { return Vec::new() };
    let mut all = Vec::new();
    for (group, _) in context.reachable().into_iter().filter(|(_, writes)| !writes) {
        let why = context.best(&group).err().map(|why| format!(": {why}")).unwrap_or_default();
        let finding = Finding::new(
            AREA,
            "shards-unreachable",
            format!("{me} hears no writer of group {group}{why}"),
        )
        .about(format!("{me}/{group}"))
        .remedy("See `quorate status` in that cluster, and check the network to its link ports");
        all.push((if context.writes() { finding.critical() } else { finding }, GROUP_WAIT));
    }
    if context.writes() {
        all.extend(
            shards::findings(record, &state.document()).into_iter().map(|it| (it, Duration::ZERO)),
        );
    }
    if let Some((group, why)) = context.memory().stuck.clone() {
        let finding = Finding::new(
            AREA,
            "shards-stuck",
            format!("the worker {group} cannot join or leave: {why}"),
        );
        all.push((
            finding.about(group).remedy("Remove the cause: Quorate tries again"),
            GROUP_WAIT,
        ));
    }
    all
}

/// `kept` is the session of the last look, and whether that was a group's writer's.
async fn of_server(
    context: &Context,
    kept: &mut Option<(Session, bool)>,
) -> Result<Vec<Sighting>, Error> {
    let state = context.state();
    let me = context.node.parts.me;
    let writes = context.writes();
    let last = kept.take();
    if !shards::preloads_citus(&state.document().postgresql) {
        return Ok(Vec::new());
    }
    let record = state.shards.as_ref().filter(|_| writes);
    let db = match last.filter(|(_, was)| *was == record.is_some()) {
        Some((db, _)) => db,
        None => {
            // Citus begins to recover prepared transactions only once a session has used it.
            if let Some(record) = record {
                context.open(&record.database).await?.batch("SELECT FROM pg_dist_node").await?;
            }
            context.open("postgres").await?
        }
    };
    let mut all = Vec::new();
    let age = format!("{} s", LEFT_OVER_AFTER.as_secs());
    if let old @ 1.. = db.value::<u64>(PREPARED, &[&age]).await?
        && writes
    {
        let sentence = format!(
            "prepared transactions older than {age} keep rows locked, and hold back vacuum: {old} in pg_prepared_xacts"
        );
        let remedy = "Citus ends its own once their coordinator reaches this group: see `quorate shards status`";
        all.push((Finding::new(AREA, "prepared-old", sentence).remedy(remedy), Duration::ZERO));
    }
    for slot in db.list::<String>(SLOTS, &[]).await? {
        let finding = Finding::new(
            AREA,
            "shards-slot",
            format!("an interrupted move of a shard has left slot {slot} on {me}, which keeps WAL"),
        );
        let remedy =
            format!("Unless a move is running, run `quorate slots drop {slot} --node {me}`");
        all.push((finding.about(format!("{me}/{slot}")).remedy(remedy), LEFT_OVER_AFTER));
    }
    *kept = Some((db, record.is_some()));
    Ok(all)
}
