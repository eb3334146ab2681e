//! Keeps the addresses of other hosts current and on disk, and reports a failing resolver.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_agent::features::follow::Following;
use quorate_agent::shared::durable_file;
use quorate_agent::{Agent, Node};
use quorate_api::link::HostNames;
use quorate_api::status::ClusterStatus;
use quorate_core::finding::Finding;
use quorate_link::{AddressBook, Resolver};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::config::Config;
use crate::context::{Api, Panel, Reply, Routes, Subsystem};
use crate::exposition::Out;
use crate::web::client::ask_node;

/// The file with the last good addresses, in the node's directory.
const FILE: &str = "addresses.json";
/// Pause between two looks at the names in use.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Pause between two requests for the writer's names, and the longest wait for its answer.
const PREFETCH_EVERY: Duration = Duration::from_secs(10);

pub(super) struct Names {
    node: Arc<Node>,
    following: Arc<Following>,
    file: PathBuf,
    finding: watch::Sender<Option<Finding>>,
}

/// Gives the resolver the addresses of the node's last run. Without them, it looks all names up.
pub(crate) fn remember_addresses(config: &Config) {
    let Ok(bytes) = std::fs::read(config.dir.join(FILE)) else { return };
    match serde_json::from_slice(&bytes) {
        Ok(book) => Resolver::system().remember(book),
        Err(error) => tracing::warn!(%error, "ignoring {FILE}, which is damaged"),
    }
}

impl Names {
    pub(super) fn new(agent: &Agent, config: &Config) -> Self {
        let file = config.dir.join(FILE);
        Self {
            node: Arc::clone(&agent.node),
            following: Arc::clone(&agent.following),
            file,
            finding: watch::Sender::default(),
        }
    }

    async fn keep_current(self: Arc<Self>) {
        let mut saved = AddressBook::new();
        loop {
            self.node.parts.links.keep_names();
            let state = self.node.parts.consensus.state();
            for link in state.linked_clusters().flat_map(|it| it.links) {
                Resolver::system().keep(&self.following.route(link));
            }
            self.finding.send_replace(self.trouble().await);
            let book = Resolver::system().book();
            if book != saved {
                match self.save(&book).await {
                    Ok(()) => saved = book,
                    // A disk that fails has its own finding.
                    Err(error) => tracing::debug!(%error, "cannot write {FILE}"),
                }
            }
            quorate_tasks::tick(LOOK_EVERY).await;
        }
    }

    async fn save(&self, book: &AddressBook) -> std::io::Result<()> {
        let (file, json) = (self.file.clone(), serde_json::to_vec(book)?);
        spawn_blocking(move || durable_file::replace(&file, &json)).await?
    }

    /// Only the writer connects to other regions. Its successor needs their addresses, too.
    async fn prefetch(self: Arc<Self>) {
        loop {
            sleep(PREFETCH_EVERY).await;
            let parts = &self.node.parts;
            let state = parts.consensus.state();
            let is_needed = parts.database.is_some() && state.document().regions.name.is_some();
            let writer = state.authority.writer.filter(|it| is_needed && *it != parts.me);
            let Some(writer) = writer else { continue };
            let asked = Box::pin(ask_node::<HostNames>(&self.node, writer, &()));
            if let Ok(Ok(Ok(hosts))) = timeout(PREFETCH_EVERY, asked).await {
                hosts.iter().for_each(|host| Resolver::system().prefetch(host));
            }
        }
    }

    async fn trouble(&self) -> Option<Finding> {
        let mut troubles = Resolver::system().troubles();
        let (host, why) = troubles.pop_first()?;
        let more = match troubles.len() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let settings = spawn_blocking(|| std::fs::read_to_string("/etc/resolv.conf")).await.ok()?;
        let servers = name_servers(&settings.unwrap_or_default());
        let me = self.node.parts.me;
        let sentence = format!(
            "{me}'s resolver ({servers}) has trouble with {host}{more}: {why}. {me} uses the last \
             good addresses, and may miss a host that moves"
        );
        let remedy = format!("Run `getent hosts {host}` there, and repair the name or the server");
        Some(Finding::new("cluster", "resolver-fails", sentence).about(me).remedy(remedy))
    }
}

fn name_servers(resolv_conf: &str) -> String {
    let lines = resolv_conf.lines().filter_map(|line| line.strip_prefix("nameserver"));
    let servers: Vec<_> = lines.filter_map(|rest| rest.split_whitespace().next()).collect();
    if servers.is_empty() { "no name server".to_owned() } else { servers.join(", ") }
}

async fn host_names(_: Api, (): ()) -> Reply<HostNames> {
    Ok(Resolver::system().used())
}

impl Subsystem for Names {
    fn start(self: Arc<Self>) {
        quorate_tasks::spawn("host-names", Arc::clone(&self).keep_current());
        quorate_tasks::spawn("host-names-of-writer", self.prefetch());
    }

    fn routes() -> Routes {
        Routes::default().on::<HostNames>(host_names)
    }

    fn findings(&self) -> Vec<Finding> {
        Vec::from_iter(self.finding.borrow().clone())
    }

    fn metrics(&self, _: &ClusterStatus, _: &mut Out<'_>) -> fmt::Result {
        Ok(())
    }

    fn panel<'a>(&'a self, _: &'a Api, _: &'a ClusterStatus) -> BoxFuture<'a, Option<Panel>> {
        Box::pin(async { None })
    }
}
