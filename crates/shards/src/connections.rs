//! Keeps a connection to each data node of each group: who answers, who writes, and where the nodes are.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_agent::node::records::{Job, RecordWork, keep_running};
use quorate_core::shards::{COORDINATOR, Shards};
use quorate_sql::Error;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::call::{Ask, Pulse, call_group, exchange, silent};
use crate::context::{Connection, Context, GroupNode, NodeMemory};
use crate::limits::{PULSE_EVERY, SILENCE_MAX};

/// Runs until the process ends.
pub(crate) async fn run(context: Arc<Context>) {
    let jobs = Arc::clone(&context.connections);
    keep_running(Arc::clone(&context.node), Connections(context), jobs).await;
}

struct Connections(Arc<Context>);

impl RecordWork for Connections {
    type Key = GroupNode;
    type Plan = ();
    type Memory = NodeMemory;
    const RETRY: Duration = PULSE_EVERY;

    fn plans(&self) -> BTreeMap<GroupNode, ()> {
        let mut nodes = BTreeMap::new();
        for (name, group) in self.0.state().shards.iter().flat_map(|it| &it.roster.groups) {
            nodes.extend(group.links.iter().map(|link| ((name.clone(), link.clone()), ())));
        }
        nodes
    }

    async fn attempt(
        &self,
        (group, link): &GroupNode,
        (): &(),
        job: &Job<NodeMemory>,
    ) -> Result<(), Error> {
        let context = &self.0;
        let called = timeout(SILENCE_MAX, call_group(context, (group, link), Ask::Line));
        let (number, mut stream) = called.await.map_err(silent)??;
        let (_alive, life) = watch::channel(());
        loop {
            let version = context.state().shards.as_ref().map_or(0, |it| it.roster.version);
            let pulse: Pulse =
                timeout(SILENCE_MAX, exchange(&mut stream, &version)).await.map_err(silent)??;
            job.progress.problem(None);
            {
                let mut memory = job.memory();
                let writes = pulse.links.is_some();
                memory.connection = Some(Connection { number, writes, life: life.clone() });
                let _repeated_with_the_next_pulse = memory.recording.try_join_next();
                if context.writes() && memory.recording.is_empty() {
                    memory.recording.spawn(record_pulse(Arc::clone(context), group.clone(), pulse));
                }
            }
            sleep(PULSE_EVERY).await;
        }
    }
}

/// The coordinator records each group's addresses, and a worker the coordinator's roster.
async fn record_pulse(context: Arc<Context>, group: String, pulse: Pulse) -> Result<(), Error> {
    let mut record = context.record()?;
    if record.is_coordinator() {
        let known = record.roster.groups.get_mut(&group);
        let Some((known, links)) =
            known.zip(pulse.links).filter(|(known, links)| known.links != *links)
        else {
            return Ok(());
        };
        known.links = links;
        return context.save(record, &format!("group {group} has other nodes")).await;
    }
    match pulse
        .roster
        .filter(|roster| group == COORDINATOR && roster.version > record.roster.version)
    {
        Some(roster)
            if roster
                .groups
                .get(&record.group)
                .is_some_and(|it| it.cluster == context.state().cluster_id) =>
        {
            context
                .save(Shards { roster, ..record }, "the coordinator has changed the groups")
                .await
        }
        Some(_) => {
            context
                .put(Some(record.revision), None, "the coordinator has removed this worker")
                .await
        }
        None => Ok(()),
    }
}
