//! The parts of Quorate that a cluster may use or not. ARCHITECTURE.md says how to add one.

pub(crate) mod backups;
pub(crate) mod regions;
pub(crate) mod slots;
pub(crate) mod tables;

use std::sync::Arc;
use std::time::Duration;

use quorate_agent::Node;
use quorate_gateway::TlsSource;

use crate::config::Config;
use crate::context::{Subsystem, Subsystems};

/// Pause between two collections of the subsystems' findings.
const FINDINGS_EVERY: Duration = Duration::from_millis(500);

/// The only list of subsystems, in the order of the web page.
fn all(node: &Arc<Node>, config: &Config, web_tls: &Arc<TlsSource>) -> Vec<Arc<dyn Subsystem>> {
    vec![
        Arc::new(backups::Backups(Arc::clone(node))),
        Arc::new(slots::Slots::new(node)),
        Arc::new(regions::Regions(Arc::clone(node))),
        Arc::new(tables::Tables::new(node, config, web_tls)),
    ]
}

/// Starts all subsystems, and passes their findings to this node's heartbeats.
pub(crate) fn start(node: &Arc<Node>, config: &Config, web_tls: &Arc<TlsSource>) -> Subsystems {
    let subsystems = Subsystems::from(all(node, config, web_tls));
    subsystems.iter().cloned().for_each(Subsystem::start);
    let (node, asked) = (Arc::clone(node), Arc::clone(&subsystems));
    quorate_tasks::spawn("findings", async move {
        loop {
            tokio::time::sleep(FINDINGS_EVERY).await;
            node.vitals.set_findings(asked.iter().flat_map(|s| s.findings()).collect());
        }
    });
    subsystems
}
