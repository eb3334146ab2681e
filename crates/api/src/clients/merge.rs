//! Joins the clients of each gateway with the processes of each server.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_core::NodeId;

use super::{CLIENTS_MAX, Client, ClientState, ClientsReport, NodeClients, ServerProcess};

/// Hosts number their processes independently.
type ProcessId = (NodeId, i32);

impl ClientsReport {
    /// The report from each node's answer: for all roles, or for one and its blockers.
    pub fn merge(nodes: BTreeMap<NodeId, NodeClients>, role: Option<&str>) -> Self {
        let mut report = Self::default();
        let mut processes = BTreeMap::new();
        for (node, answer) in nodes {
            report.clients.extend(answer.clients);
            report.omitted += answer.omitted;
            processes.extend(answer.processes.into_iter().map(|it| (it.id(), it)));
            if !answer.problems.is_empty() {
                report.problems.insert(node, answer.problems.join("; "));
            }
        }

        let owner = |client: &Client| Some((client.process.as_ref()?.id(), client.id));
        let owners: BTreeMap<ProcessId, u32> = report.clients.iter().filter_map(owner).collect();
        for process in processes.values_mut() {
            for blocker in &mut process.blocked_by {
                blocker.client = owners.get(&(process.node, blocker.pid)).copied();
            }
        }

        let is_meant = |name: &str| role.is_none_or(|role| role == name);
        let blocked = processes.values().filter(|it| it.is_blocked() && is_meant(&it.role));
        let involved = with_blockers(blocked.map(ServerProcess::id).collect(), &processes);
        let is_involved =
            |client: &Client| client.process.as_ref().is_some_and(|it| involved.contains(&it.id()));
        for client in &mut report.clients {
            if let Some(process) = client.process.as_ref().and_then(|it| processes.remove(&it.id()))
            {
                client.attach(process);
            }
        }
        report.other_processes =
            processes.into_values().filter(|it| involved.contains(&it.id())).collect();

        report.clients.retain(|client| is_meant(&client.role) || is_involved(client));
        report.clients.sort_by_key(|it| {
            let is_blocked = it.state == ClientState::Blocked;
            (!is_involved(it), is_blocked, Reverse(it.transaction_ms), it.gateway, it.id)
        });
        report.omitted += report.clients.len().saturating_sub(CLIENTS_MAX);
        report.clients.truncate(CLIENTS_MAX);
        report
    }

    /// The report for a reader without the admin token.
    pub fn without_statements(mut self) -> Self {
        let of_clients = self.clients.iter_mut().filter_map(|client| client.process.as_mut());
        for process in of_clients.chain(&mut self.other_processes) {
            process.statement = None;
        }
        self
    }
}

/// These processes, and all that block them directly or indirectly.
fn with_blockers(
    mut pending: Vec<ProcessId>,
    processes: &BTreeMap<ProcessId, ServerProcess>,
) -> BTreeSet<ProcessId> {
    let mut found = BTreeSet::new();
    while let Some(id) = pending.pop() {
        if found.insert(id) {
            pending.extend(processes.get(&id).into_iter().flat_map(ServerProcess::blockers));
        }
    }
    found
}

impl Client {
    fn attach(&mut self, process: ServerProcess) {
        if process.is_blocked() {
            self.state = ClientState::Blocked;
        } else if self.state == ClientState::Active
            && process.state.starts_with("idle in transaction")
        {
            self.state = ClientState::IdleInTransaction;
        }
        self.process = Some(process);
    }
}

impl ServerProcess {
    pub(super) fn id(&self) -> ProcessId {
        (self.node, self.pid)
    }

    pub(super) fn is_blocked(&self) -> bool {
        !self.blocked_by.is_empty()
    }

    pub(super) fn blockers(&self) -> impl Iterator<Item = ProcessId> {
        self.blocked_by.iter().map(|blocker| (self.node, blocker.pid))
    }
}
