//! The parts of Quorate that a cluster may use or not. ARCHITECTURE.md says how to add one.

pub(crate) mod backups;
mod ca;
mod copies;
mod cron_jobs;
pub(crate) mod database;
pub(crate) mod follow;
mod former_service;
pub(crate) mod host_names;
pub(crate) mod logins;
pub(crate) mod pools;
pub(crate) mod regions;
pub(crate) mod scrub;
mod shards;
pub(crate) mod slots;
mod streams;
mod subscriptions;
pub(crate) mod tables;
mod upgrade;

use std::sync::Arc;
use std::time::Duration;

use quorate_agent::Agent;
use quorate_agent::features::subscriptions::Subscriptions;
use quorate_gateway::TlsSource;

use crate::config::Config;
use crate::context::{Api, Routes, Subsystem, Subsystems};

/// Pause between two collections of the subsystems' findings.
const FINDINGS_EVERY: Duration = Duration::from_millis(500);

/// Interval between two of the page's requests to the writer's node for a report.
const REPORT_EVERY: Duration = Duration::from_secs(2);
/// How long a rendering waits for its answer. A later rendering shows a late one.
const REPORT_WAIT: Duration = Duration::from_millis(150);

/// The subsystems in the order of the web page, which ends with `more`.
fn all(more: Vec<Entry>) -> Vec<Entry> {
    let mut all = vec![
        entry(|agent, _, _| database::Watching::new(agent)),
        entry(|agent, _, _| backups::Backups(Arc::clone(&agent.backups))),
        entry(|agent, _, _| scrub::Scrubbing::new(&agent.node)),
        entry(|agent, config, _| follow::Follow::new(agent, config)),
        entry(|agent, _, _| slots::Slots::new(agent)),
        entry(|agent, _, _| streams::ChangeStreams::new(agent)),
        entry(|agent, _, _| Subscriptions::new(&agent.node)),
        entry(|agent, _, _| regions::Regions(Arc::clone(&agent.regions))),
        entry(|agent, _, _| shards::Shards::new(agent)),
        entry(tables::Tables::new),
        entry(|agent, _, _| copies::TableCopies::new(&agent.node)),
        entry(|agent, _, _| upgrade::Upgrades::new(agent)),
        entry(|agent, _, _| cron_jobs::CronJobs::new(&agent.node)),
        entry(|agent, _, _| pools::Pools::new(&agent.node)),
        entry(|agent, _, _| logins::Logins::new(&agent.node)),
        entry(|agent, config, _| former_service::FormerService::new(&agent.node, config)),
        entry(|agent, config, _| host_names::Names::new(agent, config)),
        entry(|agent, config, _| ca::Ca::new(agent, config)),
    ];
    all.extend(more);
    all
}

/// A subsystem before a node runs it.
pub(crate) struct Entry {
    routes: Routes,
    create: Box<Create>,
}

type Create = dyn Fn(&Arc<Agent>, &Config, &Arc<TlsSource>) -> Arc<dyn Subsystem>;

pub(crate) fn entry<S: Subsystem>(new: fn(&Arc<Agent>, &Config, &Arc<TlsSource>) -> S) -> Entry {
    let create: Box<Create> = Box::new(move |agent, config, tls| Arc::new(new(agent, config, tls)));
    Entry { routes: S::routes(), create }
}

/// The routes of all subsystems.
pub(crate) fn routes(more: Vec<Entry>) -> Routes {
    all(more).into_iter().map(|entry| entry.routes).fold(Routes::default(), Routes::merge)
}

/// Lets the clusters that lead or follow this one read its streams, and ask about its hosts.
pub(crate) fn serve_partners(api: &Api) {
    follow::services::offer(
        api,
        streams::routes_of_partners().merge(upgrade::routes_of_partners()),
    );
}

/// Starts all subsystems, and passes their findings to this node's heartbeats.
pub(crate) fn start(
    agent: &Arc<Agent>,
    config: &Config,
    web_tls: &Arc<TlsSource>,
    more: Vec<Entry>,
) -> Subsystems {
    let subsystems: Subsystems =
        all(more).iter().map(|s| (s.create)(agent, config, web_tls)).collect();
    subsystems.iter().cloned().for_each(Subsystem::start);
    let (agent, asked) = (Arc::clone(agent), Arc::clone(&subsystems));
    quorate_tasks::spawn("findings", async move {
        loop {
            quorate_tasks::tick(FINDINGS_EVERY).await;
            agent.vitals.set_findings(asked.iter().flat_map(|s| s.findings()).collect());
        }
    });
    subsystems
}
