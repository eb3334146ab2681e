//! Checks that this host could serve each database. [`quorate_core::fitness`] judges the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_core::fitness::{Defect, Fitness};
use quorate_core::{Change, State};
use quorate_postgres::{HostCheck, preloaded_libraries};
use tokio::time::{sleep, timeout};

use crate::database::Database;
use crate::limits::{
    DEFECTS_MAX, FITNESS_DATABASES, FITNESS_EVERY, FITNESS_JOIN_WAIT, FITNESS_RETRY,
};
use crate::node::Node;

/// The results of this node's checks.
#[derive(Debug, Default)]
pub struct Checks {
    known: Mutex<Known>,
    rounds: tokio::sync::Mutex<Rounds>,
}

#[derive(Debug, Default)]
struct Known {
    /// The start of the server in which all databases were last opened. A running server keeps the
    /// collations' libraries with which it started.
    complete_in: Option<u64>,
    /// The needs and defects of all databases together.
    all: HostCheck,
    archive_error: Option<String>,
}

impl Checks {
    pub(crate) fn set_archive_error(&self, error: Option<String>) {
        self.lock().archive_error = error;
    }

    /// The report for heartbeats. While the server is down, the last result holds.
    pub(crate) fn report(&self, database: &Database) -> Fitness {
        let start = start_of(database);
        let known = self.lock();
        let archive = known.archive_error.clone().map(|error| Defect::Archive { error });
        Fitness {
            is_checking: known.complete_in.is_none()
                || start.is_some() && start != known.complete_in,
            defects: known.all.defects.iter().take(DEFECTS_MAX).cloned().chain(archive).collect(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What the databases need from a host, also those that were just created.
pub async fn needs(node: &Node) -> HostCheck {
    if let Some(database) = &node.parts.database
        && let Some(start) = start_of(database)
    {
        let round = async { node.fitness.rounds.lock().await.check(node, database, start).await };
        let _ = timeout(FITNESS_JOIN_WAIT, Box::pin(round)).await;
    }
    node.fitness.lock().all.clone()
}

/// Tells the running server from earlier ones.
fn start_of(database: &Database) -> Option<u64> {
    database.facts().borrow().probe.as_ref().map(|probe| probe.started_at.to_bits())
}

/// Runs until the process ends.
pub(crate) async fn run(node: Arc<Node>) {
    let Some(database) = node.parts.database.clone() else { return };
    let mut facts = database.facts();
    // A change of writer is when the result matters most.
    let occasion = |it: &State| (it.authority.term, it.authority.switchover.is_some());
    loop {
        let seen = occasion(&node.parts.consensus.state());
        let start = start_of(&database);
        if let Some(start) = start {
            node.fitness.rounds.lock().await.check(&node, &database, start).await;
        }
        let own = node.fitness.report(&database);
        let is_settled = !own.is_checking && record_baseline(&node, own.as_baseline()).await;
        let restarted = async {
            while start_of(&database).is_none_or(|now| Some(now) == start) {
                // `database` holds the sender.
                let _ = facts.changed().await;
            }
        };
        tokio::select! {
            () = restarted => {}
            () = node.state_is(|state| occasion(state) != seen) => {}
            () = sleep(if is_settled { FITNESS_EVERY } else { FITNESS_RETRY }) => {}
        }
    }
}

/// Records a serving writer's defects. Returns false if this node may have to do that soon.
async fn record_baseline(node: &Node, defects: Vec<Defect>) -> bool {
    let state = node.parts.consensus.state();
    if state.baseline.defects == defects {
        return true;
    }
    let Some(term) = node.serves(&state) else {
        let may_win = state.authority.reign().is_none_or(|reign| reign.node == node.parts.me);
        return !(may_win && state.lead.leads());
    };
    if let Err(why) = node.commit(Change::SetBaseline { term, defects }).await {
        tracing::debug!(why, "cannot record the defects of the writer's host");
    }
    true
}

/// Takes the databases in turn.
#[derive(Debug, Default)]
struct Rounds {
    /// Each database's last result, and the start of the server that gave it.
    results: BTreeMap<String, (u64, HostCheck)>,
    due: Vec<String>,
    /// The start of the server in the last round.
    tried_in: Option<u64>,
}

impl Rounds {
    /// Opens all databases that this server has not opened yet, and a few others.
    async fn check(&mut self, node: &Node, database: &Database, start: u64) {
        let admin = &database.admin;
        let Ok(Ok(names)) = timeout(FITNESS_EVERY, admin.databases_to_check()).await else {
            return;
        };
        let existing: BTreeSet<_> = names.iter().collect();
        self.results.retain(|name, _| existing.contains(name));
        if self.due.is_empty() {
            self.due.clone_from(&names);
        }
        let turn = self.due.split_off(self.due.len().saturating_sub(FITNESS_DATABASES));
        let preloaded = preloaded_libraries(&node.parts.consensus.state().document().postgresql);
        let mut has_failed = false;
        for name in &names {
            if self.results.get(name).is_some_and(|(of, _)| *of == start) && !turn.contains(name) {
                continue;
            }
            match timeout(FITNESS_EVERY, admin.check_host(name, &preloaded)).await {
                Ok(Ok(check)) => {
                    note_defects(node, &check.defects);
                    self.results.insert(name.clone(), (start, check));
                }
                failure => {
                    tracing::debug!(database = name, ?failure, "cannot check this host");
                    has_failed = true;
                }
            }
        }
        let mut all = HostCheck::default();
        for (_, check) in self.results.values().cloned() {
            all.collations.extend(check.collations);
            all.libraries.extend(check.libraries);
            all.defects.extend(check.defects);
        }
        // One database that stays closed, as by a lock, must not keep all reads from this node.
        let is_repeated = self.tried_in.replace(start) == Some(start);
        let mut known = node.fitness.lock();
        known.all = all;
        if !has_failed || is_repeated {
            known.complete_in = Some(start);
        }
        node.wake.notify_one();
    }
}

/// A defect counts at once, however long the other databases take.
fn note_defects(node: &Node, defects: &BTreeSet<Defect>) {
    for defect in defects {
        let is_new = node.fitness.lock().all.defects.insert(defect.clone());
        if is_new {
            tracing::info!(
                rule = "fitness",
                defect = defect.sentence(node.parts.me),
                "checked the host"
            );
        }
    }
}
