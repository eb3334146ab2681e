//! The parts of Quorate that a cluster may use or not. ARCHITECTURE.md says how to add one.

pub(crate) mod backups;
mod ca;
mod copies;
pub(crate) mod follow;
mod former_service;
pub(crate) mod host_names;
pub(crate) mod logins;
pub(crate) mod pools;
pub(crate) mod regions;
mod shards;
pub(crate) mod slots;
mod streams;
mod subscriptions;
pub(crate) mod tables;
mod upgrade;

use std::sync::Arc;
use std::time::Duration;

use quorate_agent::Node;
use quorate_agent::features::subscriptions::Subscriptions;
use quorate_gateway::TlsSource;

use crate::config::Config;
use crate::context::{Api, Routes, Subsystem, Subsystems};

/// Pause between two collections of the subsystems' findings.
const FINDINGS_EVERY: Duration = Duration::from_millis(500);

/// Interval between two of the page's requests to the writer's node for a report.
const REPORT_EVERY: Duration = Duration::from_secs(2);
/// How long its answer may take.
const REPORT_WAIT: Duration = Duration::from_millis(150);

/// The only list of subsystems, in the order of the web page.
fn all() -> Vec<Entry> {
    vec![
        entry(|node, _, _| backups::Backups(Arc::clone(node))),
        entry(|node, config, _| follow::Follow::new(node, config)),
        entry(|node, _, _| slots::Slots::new(node)),
        entry(|node, _, _| streams::ChangeStreams::new(node)),
        entry(|node, _, _| Subscriptions::new(node)),
        entry(|node, _, _| regions::Regions(Arc::clone(node))),
        entry(|node, _, _| shards::Shards::new(node)),
        entry(tables::Tables::new),
        entry(|node, _, _| copies::TableCopies::new(node)),
        entry(|node, _, _| upgrade::Upgrades::new(node)),
        entry(|node, _, _| pools::Pools::new(node)),
        entry(|node, _, _| logins::Logins::new(node)),
        entry(|node, config, _| former_service::FormerService::new(node, config)),
        entry(|node, config, _| host_names::Names::new(node, config)),
        entry(|node, config, _| ca::Ca::new(node, config)),
    ]
}

/// A subsystem before a node runs it.
struct Entry {
    routes: Routes,
    create: Box<Create>,
}

type Create = dyn Fn(&Arc<Node>, &Config, &Arc<TlsSource>) -> Arc<dyn Subsystem>;

fn entry<S: Subsystem>(new: fn(&Arc<Node>, &Config, &Arc<TlsSource>) -> S) -> Entry {
    let create: Box<Create> = Box::new(move |node, config, tls| Arc::new(new(node, config, tls)));
    Entry { routes: S::routes(), create }
}

/// The routes of all subsystems.
pub(crate) fn routes() -> Routes {
    all().into_iter().map(|entry| entry.routes).fold(Routes::default(), Routes::merge)
}

/// Lets the clusters that lead or follow this one read its streams, and ask about its hosts.
pub(crate) fn serve_partners(api: &Api) {
    follow::services::offer(
        api,
        streams::routes_of_partners().merge(upgrade::routes_of_partners()),
    );
}

/// Starts all subsystems, and passes their findings to this node's heartbeats.
pub(crate) fn start(node: &Arc<Node>, config: &Config, web_tls: &Arc<TlsSource>) -> Subsystems {
    let subsystems: Subsystems = all().iter().map(|s| (s.create)(node, config, web_tls)).collect();
    subsystems.iter().cloned().for_each(Subsystem::start);
    let (node, asked) = (Arc::clone(node), Arc::clone(&subsystems));
    quorate_tasks::spawn("findings", async move {
        loop {
            quorate_tasks::tick(FINDINGS_EVERY).await;
            node.vitals.set_findings(asked.iter().flat_map(|s| s.findings()).collect());
        }
    });
    subsystems
}
