//! What a data node's tasks for shards share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_agent::Agent;
use quorate_agent::database::Database;
use quorate_agent::node::Node;
use quorate_agent::node::records::Jobs;
use quorate_core::Because;
use quorate_core::finding::Finding;
use quorate_core::shards::Shards;
use quorate_core::state::{Change, State};
use quorate_link::clock;
use quorate_replication::gate::Verdict;
use quorate_sql::{Error, Server, Session};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// A data node's part in a sharded database.
pub struct Context {
    pub(crate) node: Arc<Node>,
    pub(crate) agent: Arc<Agent>,
    pub(crate) database: Arc<Database>,
    /// The connection to each data node of each group.
    pub(crate) connections: Arc<Jobs<GroupNode, NodeMemory>>,
    memory: Mutex<Memory>,
}

#[derive(Default)]
pub(crate) struct Memory {
    /// The connections of other groups' nodes to this one, by number.
    pub(crate) callers: BTreeMap<u64, Life>,
    pub(crate) last_caller: u64,
    /// The worker that this node cannot add or remove, and why.
    pub(crate) stuck: Option<(String, String)>,
    pub(crate) findings: Vec<Finding>,
}

/// A group's name, and the link port of one of its nodes.
pub(crate) type GroupNode = (String, String);

/// What outlives a connection to a node.
#[derive(Default)]
pub(crate) struct NodeMemory {
    /// The last connection, which may have ended.
    pub(crate) connection: Option<Connection>,
    /// Records what a pulse has reported. Consensus must not delay the pulses, and a removed worker's
    /// connection ends right after the pulse that reports the removal.
    pub(crate) recording: JoinSet<Result<(), Error>>,
}

/// A channel that closes with its connection.
pub(crate) type Life = watch::Receiver<()>;

/// A node of another group that answers.
#[derive(Clone)]
pub(crate) struct Connection {
    /// The number by which that node knows this connection.
    pub(crate) number: u64,
    /// Whether it is the writer, with a lease.
    pub(crate) writes: bool,
    pub(crate) life: Life,
}

impl Context {
    /// `None` on a witness.
    pub fn new(agent: &Arc<Agent>) -> Option<Arc<Self>> {
        let node = &agent.node;
        let database = node.parts.database.clone()?;
        Some(Arc::new(Self {
            node: Arc::clone(node),
            agent: Arc::clone(agent),
            database,
            connections: Arc::default(),
            memory: Mutex::default(),
        }))
    }

    /// This node's findings.
    pub fn findings(&self) -> Vec<Finding> {
        self.memory().findings.clone()
    }

    /// Each other group, and whether this node hears its writer.
    pub fn reachable(&self) -> Vec<(String, bool)> {
        let Ok(Shards { group: own, roster, .. }) = self.record() else { return Vec::new() };
        let writes = |name: &str| self.best(name).is_ok_and(|(_, connection)| connection.writes);
        roster
            .groups
            .keys()
            .filter(|name| **name != own)
            .map(|name| (name.clone(), writes(name)))
            .collect()
    }

    /// A group's writer, or else any node that answers: its gateway waits for the next writer.
    pub(crate) fn best(&self, group: &str) -> Result<(String, Connection), String> {
        let all = self.connections.matching(|(name, _)| name == group);
        let known = all.iter().filter_map(|((_, link), job)| {
            let connection = job.memory().connection.clone()?;
            Some((link.clone(), connection))
        });
        let open = known.filter(|(_, connection)| connection.life.has_changed().is_ok());
        open.max_by_key(|(_, connection)| connection.writes).ok_or_else(|| {
            let problems = all.iter().filter_map(|(_, job)| job.progress.read().problem);
            let failures: BTreeSet<_> = problems.map(|why| format!("; {why}")).collect();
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
        self.node.commit(self.change(expect, shards, text)).await.map_err(refused)
    }

    /// The change that does so. It needs a newer format only beside a stream or a copy.
    pub(crate) fn change(&self, expect: Option<u64>, shards: Option<Shards>, text: &str) -> Change {
        let state = self.state();
        let by_database =
            expect.is_none() && !(state.streams.is_empty() && state.copies.is_empty());
        let because = Because::new("op-shards", text);
        Change::PutShards { expect, shards: shards.map(Box::new), by_database, because }
    }

    /// Stores a changed record, unless another change came first.
    pub(crate) async fn save(&self, mut shards: Shards, text: &str) -> Result<(), Error> {
        shards.roster.version += u64::from(shards.is_coordinator());
        self.put(Some(shards.revision), Some(shards), text).await
    }
}

/// The link ports of a cluster's data nodes.
pub(crate) fn links(state: &State) -> Vec<String> {
    state.data_nodes().map(|name| state.nodes[&name].link.clone()).collect()
}

pub(crate) fn refused(why: impl ToString) -> Error {
    Error::Refused(why.to_string())
}
