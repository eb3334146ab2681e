//! Keeps a line to each data node of each group: who answers, who writes, and where the nodes are.

use std::convert::Infallible;
use std::sync::Arc;

use quorate_core::shards::{COORDINATOR, Shards};
use quorate_sql::Error;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::call::{Ask, Pulse, call_group, exchange, silent};
use crate::context::{Context, Line};
use crate::limits::{PULSE_EVERY, SILENCE_MAX};

/// Runs until the process ends.
pub(crate) async fn run(context: Arc<Context>) {
    let nodes = |shards: &Shards| {
        let groups = shards.roster.groups.iter();
        groups
            .flat_map(|(name, group)| {
                group.links.iter().map(move |link| (name.clone(), link.clone()))
            })
            .collect()
    };
    context.for_each(nodes, |node| keep(Entry(Arc::clone(&context), node))).await;
}

/// A node's place among the lines, until its task ends.
struct Entry(Arc<Context>, (String, String));

impl Entry {
    fn set(&self, line: Result<Line, String>) {
        self.0.memory().lines.insert(self.1.clone(), line);
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.0.memory().lines.remove(&self.1);
    }
}

async fn keep(entry: Entry) {
    // Consensus must not delay the pulses.
    let mut learning = JoinSet::new();
    loop {
        let Err(error) = Box::pin(listen(&entry, &mut learning)).await;
        entry.set(Err(error.to_string()));
        sleep(PULSE_EVERY).await;
    }
}

async fn listen(
    entry: &Entry,
    learning: &mut JoinSet<Result<(), Error>>,
) -> Result<Infallible, Error> {
    let Entry(context, (group, link)) = entry;
    let (number, mut stream) = timeout(SILENCE_MAX, call_group(context, (group, link), Ask::Line))
        .await
        .map_err(silent)??;
    let (_alive, life) = watch::channel(());
    loop {
        let version = context.state().shards.as_ref().map_or(0, |it| it.roster.version);
        let pulse: Pulse =
            timeout(SILENCE_MAX, exchange(&mut stream, &version)).await.map_err(silent)??;
        entry.set(Ok(Line { number, writes: pulse.links.is_some(), life: life.clone() }));
        let _repeated_with_the_next_pulse = learning.try_join_next();
        if context.writes() && learning.is_empty() {
            learning.spawn(learn(Arc::clone(context), group.clone(), pulse));
        }
        sleep(PULSE_EVERY).await;
    }
}

/// The coordinator records each group's addresses, and a worker the coordinator's roster.
async fn learn(context: Arc<Context>, group: String, pulse: Pulse) -> Result<(), Error> {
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
