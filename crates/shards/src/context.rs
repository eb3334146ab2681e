//! What a data node's tasks for shards share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_core::Because;
use quorate_core::finding::Finding;
use quorate_core::shards::Shards;
use quorate_core::state::{Change, State};
use quorate_link::clock;
use quorate_replication::gate::Verdict;
use quorate_sql::{Error, Server, Session};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use quorate_agent::database::Database;
use quorate_agent::node::Node;

/// A data node's part in a sharded database.
pub struct Context {
    pub(crate) node: Arc<Node>,
    pub(crate) database: Arc<Database>,
    memory: Mutex<Memory>,
}

#[derive(Default)]
pub(crate) struct Memory {
    /// Each node of the other groups, by group and link port, or why it does not answer.
    pub(crate) lines: BTreeMap<(String, String), Result<Line, String>>,
    /// The lines of other groups' nodes to this one, by number.
    pub(crate) callers: BTreeMap<u64, Life>,
    pub(crate) last_caller: u64,
    /// The worker that this node cannot add or remove, and why.
    pub(crate) stuck: Option<(String, String)>,
    pub(crate) findings: Vec<Finding>,
}

/// A channel that closes with its line.
pub(crate) type Life = watch::Receiver<()>;

/// A node of another group that answers.
#[derive(Clone)]
pub(crate) struct Line {
    /// The number by which that node knows this line.
    pub(crate) number: u64,
    /// Whether it is the writer, with a lease.
    pub(crate) writes: bool,
    pub(crate) life: Life,
}

impl Context {
    /// `None` on a witness.
    pub fn new(node: &Arc<Node>) -> Option<Arc<Self>> {
        let database = node.parts.database.clone()?;
        Some(Arc::new(Self { node: Arc::clone(node), database, memory: Mutex::default() }))
    }

    /// This node's findings.
    pub fn findings(&self) -> Vec<Finding> {
        self.memory().findings.clone()
    }

    /// Each other group, and whether this node hears its writer.
    pub fn reachable(&self) -> Vec<(String, bool)> {
        let Ok(Shards { group: own, roster, .. }) = self.record() else { return Vec::new() };
        let writes = |name: &str| self.best(name).is_ok_and(|(_, line)| line.writes);
        roster
            .groups
            .keys()
            .filter(|name| **name != own)
            .map(|name| (name.clone(), writes(name)))
            .collect()
    }

    /// A group's writer, or else any node that answers: its gateway waits for the next writer.
    pub(crate) fn best(&self, group: &str) -> Result<(String, Line), String> {
        let memory = self.memory();
        let all = memory.lines.iter().filter(|((name, _), _)| name == group);
        let open =
            all.clone().filter_map(|((_, link), line)| Some((link.clone(), line.clone().ok()?)));
        let best = open
            .filter(|(_, line)| line.life.has_changed().is_ok())
            .max_by_key(|(_, line)| line.writes);
        best.ok_or_else(|| {
            let failures: BTreeSet<_> = all
                .filter_map(|(_, line)| line.as_ref().err())
                .map(|why| format!("; {why}"))
                .collect();
            format!("no node of group {group} answers{}", String::from_iter(failures))
        })
    }

    pub(crate) fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn state(&self) -> Arc<State> {
        self.node.parts.consensus.state()
    }

    /// Whether this node is the writer, and no other can be.
    pub(crate) fn writes(&self) -> bool {
        let term = self.node.serves(&self.state());
        term.is_some_and(|term| self.node.parts.gate.check(term, clock::now()) == Verdict::Pass)
    }

    pub(crate) fn record(&self) -> Result<Shards, Error> {
        self.state()
            .shards
            .clone()
            .ok_or_else(|| refused("this cluster has no shards: see `quorate shards --help`"))
    }

    /// The record, in the coordinator.
    pub(crate) fn coordinator(&self) -> Result<Shards, Error> {
        Some(self.record()?)
            .filter(Shards::is_coordinator)
            .ok_or_else(|| refused("this cluster is a worker: use the coordinator"))
    }

    /// Connects to the local server.
    pub(crate) async fn open(&self, database: &str) -> Result<Session, Error> {
        Server::local("PostgreSQL", self.database.admin.superuser_login(database)).open().await
    }

    /// Replaces the record of a revision.
    pub(crate) async fn put(
        &self,
        expect: Option<u64>,
        shards: Option<Shards>,
        text: &str,
    ) -> Result<(), Error> {
        let (shards, because) = (shards.map(Box::new), Because::new("op-shards", text));
        self.node.commit(Change::PutShards { expect, shards, because }).await.map_err(refused)
    }

    /// Stores a changed record, unless another change came first.
    pub(crate) async fn save(&self, mut shards: Shards, text: &str) -> Result<(), Error> {
        shards.roster.version += u64::from(shards.is_coordinator());
        self.put(Some(shards.revision), Some(shards), text).await
    }

    /// Keeps one task running for each key that the record gives, until the process ends.
    pub(crate) async fn for_each<K: Ord + Clone, F: Future<Output = ()> + Send + 'static>(
        &self,
        keys: impl Fn(&Shards) -> BTreeSet<K>,
        task: impl Fn(K) -> F,
    ) {
        let wanted = |state: &State| state.shards.as_ref().map(&keys).unwrap_or_default();
        let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<K, AbortHandle>::new());
        loop {
            let now = wanted(&self.state());
            running.iter().filter(|(key, _)| !now.contains(key)).for_each(|(_, task)| task.abort());
            running.retain(|key, _| now.contains(key));
            for key in &now {
                running.entry(key.clone()).or_insert_with(|| tasks.spawn(task(key.clone())));
            }
            tokio::select! {
                () = self.node.state_is(|state| wanted(state) != now) => {}
                Some(Err(ended)) = tasks.join_next() => {
                    if let Ok(panic) = ended.try_into_panic() {
                        std::panic::resume_unwind(panic);
                    }
                }
            }
        }
    }
}

/// The link ports of a cluster's data nodes.
pub(crate) fn links(state: &State) -> Vec<String> {
    state.data_nodes().map(|name| state.nodes[&name].link.clone()).collect()
}

pub(crate) fn refused(why: impl ToString) -> Error {
    Error::Refused(why.to_string())
}
