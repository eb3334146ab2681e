//! One node's part: the clients of its gateway, and the processes of its PostgreSQL.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_agent::Database;
use quorate_agent::node::wall_millis;
use quorate_api::clients::{
    Blocker, CLIENTS_MAX, Client, ClientState, ClientsQuery, LocalClients, NodeClients,
    NodeTerminated, ServerProcess, TerminateLocalClients, TerminateRequest,
};
use quorate_core::NodeId;
use quorate_gateway::limits::{CONSOLE_DATABASE, SIGNAL_WAIT};
use quorate_gateway::{Activity, ClientSnapshot, Clients};
use quorate_postgres::Backend;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::Sessions;
use crate::context::{Api, Reply};

/// How long the gateway or PostgreSQL may take to answer, and processes to end.
const ANSWER_WAIT: Duration = Duration::from_secs(3);
/// Pause between two counts of the processes that are to end.
const COUNT_EVERY: Duration = Duration::from_millis(50);

const SILENT_GATEWAY: &str = "its gateway does not answer";
const LASTING_PROCESS: &str = "a server process has not ended: its commit may wait for standbys";
const SILENT_SERVER: &str = "its PostgreSQL does not answer";

/// One list at a time, because anybody can ask for one, and each needs a connection to PostgreSQL.
static LISTS: Semaphore = Semaphore::const_new(1);

pub(super) async fn list(api: Api, query: ClientsQuery) -> Reply<LocalClients> {
    let me = api.node.parts.me;
    let backends = Box::pin(async {
        let Some(database) = running(&api) else { return Ok(Vec::new()) };
        let _turn = LISTS.acquire().await;
        database.admin.backends().await
    });
    let (clients, backends) =
        tokio::join!(timeout(ANSWER_WAIT, api.door.clients()), timeout(ANSWER_WAIT, backends));

    let mut answer = NodeClients::default();
    if let Ok(Some(mut all)) = clients {
        // A client of another role may be a blocker, but only if it has a process.
        all.retain(|it| it.process.is_some() || query.role.as_ref().is_none_or(|r| *r == it.role));
        all.sort_by_key(|it| (it.process.is_none(), it.state == Activity::Idle));
        answer.omitted = all.len().saturating_sub(CLIENTS_MAX);
        answer.clients = all.into_iter().take(CLIENTS_MAX).map(|it| client(me, it)).collect();
    } else {
        answer.problems.push(SILENT_GATEWAY.to_owned());
    }
    match backends {
        Ok(Ok(all)) => answer.processes = all.into_iter().map(|it| process(me, it)).collect(),
        Ok(Err(error)) => answer.problems.push(format!("its locks are unknown: {error}")),
        Err(_) => answer.problems.push(format!("its locks are unknown: {SILENT_SERVER}")),
    }
    Ok(answer)
}

/// Disconnects clients. Of a role, it then ends the other processes too: a statement can outlive its
/// client, or belong to a gateway that does not answer.
pub(super) async fn terminate(api: Api, request: TerminateRequest) -> Reply<TerminateLocalClients> {
    let sessions = Sessions::of(&request)?;
    let clients = match sessions.clone() {
        Sessions::Role(role) => Clients::Role(role),
        Sessions::Application(name) => Clients::Application(name),
        Sessions::Client(id) => Clients::Id(id),
        Sessions::Process(node, pid) => return Ok(terminate_process(&api, node, pid).await),
    };
    let began = wall_millis();
    let mut answer = NodeTerminated::default();
    if let Ok(Some(clients)) = timeout(SIGNAL_WAIT + ANSWER_WAIT, api.door.terminate(clients)).await
    {
        answer.ended = clients.ended;
        if clients.remaining > 0 {
            answer.problems.push(format!("{} of its clients may still work", clients.remaining));
        }
    } else {
        answer.problems.push(SILENT_GATEWAY.to_owned());
    }
    tracing::info!(%sessions, clients = answer.ended, "an operator ends sessions");

    let Sessions::Role(role) = sessions else { return Ok(answer) };
    let Some(database) = running(&api) else { return Ok(answer) };
    let mut delay = SILENT_SERVER;
    let ended = Box::pin(async {
        while database.admin.terminate_backends(&role, began).await? > 0 {
            delay = LASTING_PROCESS;
            sleep(COUNT_EVERY).await;
        }
        database.admin.login(&role).await
    });
    let ended = timeout(ANSWER_WAIT, ended).await;
    match ended {
        Ok(Ok(login)) => answer.has_role = Some(login.is_some()),
        Ok(Err(error)) => answer.problems.push(error.to_string()),
        Err(_) => answer.problems.push(delay.to_owned()),
    }
    Ok(answer)
}

/// Ends a process if it is this node's, and waits until it is gone.
async fn terminate_process(api: &Api, node: NodeId, pid: i32) -> NodeTerminated {
    let mut answer = NodeTerminated::default();
    let Some(database) = running(api).filter(|_| node == api.node.parts.me) else { return answer };
    let mut has_found = false;
    let ended = Box::pin(async {
        while database.admin.terminate_process(pid).await? {
            has_found = true;
            sleep(COUNT_EVERY).await;
        }
        Ok::<_, quorate_postgres::Error>(())
    });
    match timeout(ANSWER_WAIT, ended).await {
        Ok(Ok(())) => answer.ended = has_found.into(),
        Ok(Err(error)) => answer.problems.push(error.to_string()),
        Err(_) if has_found => answer.problems.push(LASTING_PROCESS.to_owned()),
        Err(_) => answer.problems.push(SILENT_SERVER.to_owned()),
    }
    answer
}

/// The node's PostgreSQL, unless it has none or that is shut down.
fn running(api: &Api) -> Option<&Database> {
    api.node.parts.database.as_deref().filter(|database| database.options.socket().exists())
}

fn client(gateway: NodeId, client: ClientSnapshot) -> Client {
    let state = match client.state {
        _ if client.database == CONSOLE_DATABASE => ClientState::Console,
        Activity::Idle => ClientState::Idle,
        Activity::Waiting => ClientState::Waiting,
        Activity::Active => ClientState::Active,
        Activity::Replicating => ClientState::Replicating,
    };
    let address = |it: SocketAddr| SocketAddr::new(it.ip().to_canonical(), it.port()).to_string();
    let process = |(node, pid)| ServerProcess { node, pid, ..ServerProcess::default() };
    Client {
        id: client.id,
        gateway,
        address: client.address.map_or_else(|| "[local]".to_owned(), address),
        role: client.role,
        database: client.database,
        application: client.application,
        tls: client.tls,
        state,
        connected_ms: client.connected_ms,
        transaction_ms: client.transaction_ms.filter(|_| state != ClientState::Idle),
        pinned: client.pinned.map(str::to_owned),
        process: client.process.map(process),
    }
}

fn process(node: NodeId, backend: Backend) -> ServerProcess {
    ServerProcess {
        node,
        pid: backend.pid,
        kind: backend.kind,
        role: backend.role,
        database: backend.database,
        application: backend.application,
        state: backend.state,
        wait_event: backend.wait_event,
        transaction_ms: backend.transaction_ms,
        blocked_by: backend.blocked_by.iter().map(|&pid| Blocker { pid, client: None }).collect(),
        statement: Some(backend.statement).filter(|text| !text.is_empty()),
    }
}
