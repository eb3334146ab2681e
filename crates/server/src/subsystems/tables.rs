//! Runs this node's quorum tables, and opens their port while they are switched on.

pub(crate) mod metrics;
pub(crate) mod page;
pub(crate) mod routes;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_agent::Node;
use quorate_api::tables::Status;
use quorate_core::state::{Change, State};
use quorate_core::tables::TablesChange;
use quorate_core::{Answer, NodeId};
use quorate_gateway::TlsSource;
use quorate_link::{Kind, LinkStream};
use quorate_tables::{Cluster, Dial, Rejection, Stream};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::config::{Config, host_and_port};
use crate::web;

/// Silence after which requests stop waiting for a node: six heartbeats.
const SILENCE_MAX: Duration = Duration::from_millis(1500);
/// Pause before another attempt to open the store or the port, or to accept a connection.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Most open connections from applications. Further connections wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 2048;
/// Longest time for a client's first byte and its TLS handshake.
const HANDSHAKE_WAIT: Duration = Duration::from_secs(10);

/// This node's quorum tables, which use no thread or file until the cluster switches them on.
pub struct Tables {
    node: Arc<Node>,
    running: OnceLock<(Handle, Arc<quorate_tables::Node>)>,
    /// The reason why the store is not open yet.
    problem: Mutex<Option<String>>,
}

impl Tables {
    /// Starts quorum tables in the background, as soon as the cluster uses them.
    pub fn start(node: Arc<Node>, config: Config, tls: Arc<TlsSource>) -> Arc<Self> {
        let tables = Arc::new(Self { node, running: OnceLock::new(), problem: Mutex::default() });
        let this = Arc::clone(&tables);
        tokio::spawn(async move {
            if this.watch().wait_for(|state| !state.tables.is_unused()).await.is_err() {
                return;
            }
            // Reads wait for the disk, which must not delay consensus or the gateway.
            std::thread::spawn(move || {
                // The other half of the processors is for the disk's threads and for PostgreSQL.
                let workers =
                    std::thread::available_parallelism().map_or(1, |n| n.get().div_ceil(2));
                match Builder::new_multi_thread()
                    .worker_threads(workers)
                    .thread_name("tables")
                    .enable_all()
                    .build()
                {
                    Ok(runtime) => runtime.block_on(this.run(&config, &tls)),
                    Err(error) => tracing::error!(%error, "cannot start quorum tables"),
                }
            });
        });
        tables
    }

    /// The state of all tables. `None` if the cluster has never switched quorum tables on.
    pub fn status(&self) -> Option<Status> {
        if let Some((_, tables)) = self.running.get() {
            return Some(tables.status());
        }
        let state = self.node.parts.consensus.state();
        let problem = self.problem.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let because = problem.unwrap_or_else(|| "it is starting".to_owned());
        let problems = vec![format!(
            "{} has not opened its store of quorum tables: {because}",
            self.node.parts.me
        )];
        (!state.tables.is_unused()).then(|| Status { problems, ..Status::new(&state, &[].into()) })
    }

    /// Answers another node's requests. Closes the stream if the store is not open.
    pub fn serve(&self, peer: NodeId, stream: LinkStream) {
        let Some((runtime, tables)) = self.running.get().cloned() else { return };
        runtime.spawn(async move {
            let error = match stream.into_this_runtime() {
                Ok(stream) => tables.serve_node(Box::new(stream)).await,
                Err(error) => error,
            };
            tracing::debug!(%peer, %error, "a connection for quorum tables ended");
        });
    }

    async fn run(self: Arc<Self>, config: &Config, tls: &Arc<TlsSource>) {
        let tables = loop {
            let (me, dir) = (self.node.parts.me, config.tables_dir());
            match quorate_tables::Node::open(me, &dir, self.clone(), self.clone()).await {
                Ok(tables) => break Arc::new(tables),
                Err(error) => self.wait(format!("{error}")).await,
            }
        };
        drop(self.running.set((Handle::current(), Arc::clone(&tables))));
        let (at, mut state) = (config.tables_address(), self.watch());
        while state.wait_for(|state| state.tables.serving).await.is_ok() {
            let advertised = host_and_port(&config.file.advertise, at.port());
            tokio::select! {
                () = listen(&tables, at, advertised, tls) => {}
                _ = state.wait_for(|state| !state.tables.serving) => tables.set_port(None),
            }
        }
    }

    async fn wait(&self, problem: String) {
        let known =
            self.problem.lock().unwrap_or_else(PoisonError::into_inner).replace(problem.clone());
        if known.as_ref() != Some(&problem) {
            tracing::info!(%problem, "the store of quorum tables is not open yet");
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Serves applications. Dropping the future closes the port and all connections.
async fn listen(
    tables: &Arc<quorate_tables::Node>,
    at: SocketAddr,
    advertised: String,
    tls: &Arc<TlsSource>,
) {
    let listener = loop {
        match TcpListener::bind(at).await {
            Ok(listener) => break listener,
            Err(error) => tables.set_port(Some(Err(format!(
                "cannot listen on {at} ({error}): free the port, or set `listen.tables` in \
                 the node's quorate.toml"
            )))),
        }
        sleep(RETRY_PAUSE).await;
    };
    tables.set_port(Some(Ok(advertised)));
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        let Ok((tcp, from)) = listener.accept().await else {
            sleep(RETRY_PAUSE).await;
            continue;
        };
        let (tables, tls) = (Arc::clone(tables), Arc::clone(tls));
        connections.spawn(async move {
            if let Ok(Ok((stream, _))) =
                timeout(HANDSHAKE_WAIT, web::begin(tcp, from, Some(&tls))).await
            {
                tables.serve_client(Box::new(stream)).await;
            }
        });
    }
}

fn unavailable(error: &quorate_consensus::Error) -> Rejection {
    Rejection::Unavailable(format!("{error}. {}", error.hint()))
}

impl Cluster for Tables {
    fn watch(&self) -> watch::Receiver<Arc<State>> {
        self.node.parts.consensus.watch()
    }

    fn read(&self) -> BoxFuture<'_, Result<Arc<State>, Rejection>> {
        Box::pin(async { self.node.parts.consensus.read().await.map_err(|e| unavailable(&e)) })
    }

    fn propose(&self, change: TablesChange) -> BoxFuture<'_, Result<(), Rejection>> {
        Box::pin(async {
            match self.node.propose(Change::Tables { change }).await.map_err(|e| unavailable(&e))? {
                Answer::Done => Ok(()),
                Answer::Refused { because } => Err(Rejection::Refused(because)),
            }
        })
    }

    fn is_alive(&self, node: NodeId) -> bool {
        let silence = self.node.parts.health.silence_of(node);
        node == self.node.parts.me || silence.is_some_and(|silence| silence < SILENCE_MAX)
    }
}

impl Dial for Tables {
    fn dial(&self, node: NodeId) -> BoxFuture<'_, std::io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let stream = self.node.parts.links.dial(node, Kind::Tables).await;
            Ok(Box::new(stream.map_err(std::io::Error::other)?) as Box<dyn Stream>)
        })
    }
}
