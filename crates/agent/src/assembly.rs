//! The top layer: gives each feature the handles that it uses, and starts the loop and the upkeep.

use std::sync::Arc;

use quorate_tasks::spawn;
use tokio::sync::mpsc;

use crate::features::{
    alerts, analyze, backup, damage, failback, fitness, follow, lag, regions, slots, symptoms,
    validation, vitals, warm,
};
use crate::node::{Node, Order};

mod hooks;
mod rebuild;
mod status;

/// A node with all its features.
pub struct Agent {
    /// The handles that all share.
    pub node: Arc<Node>,
    /// Whether this host has what the data needs.
    pub fitness: Arc<fitness::Checks>,
    /// Facts about this host.
    pub vitals: Arc<vitals::Host>,
    /// The symptoms that other tasks than their own thread find.
    pub symptoms: Arc<symptoms::Reported>,
    /// The alerts that only this node knows.
    pub alerts: Arc<alerts::Alerts>,
    /// The validation queries.
    pub validation: Arc<validation::Validation>,
    /// How far this node is with archiving WAL and with backups.
    pub backups: Arc<backup::Backups>,
    /// What this node knows of the cluster that follows or leads.
    pub following: Arc<follow::Following>,
    /// The replication lag of every standby.
    pub lags: Arc<lag::Lags>,
    /// The replication slots of the local server, and the disk that holds its WAL.
    pub slots: Arc<slots::Slots>,
    /// The exchange of changes with other regions.
    pub regions: Arc<regions::Regions>,
    /// The list with which the writer warms its standbys.
    pub buffers: Arc<warm::Buffers>,
}

impl Agent {
    /// Starts nothing.
    pub fn new(node: &Arc<Node>) -> Arc<Self> {
        let symptoms = Arc::default();
        let fitness = fitness::Checks::new(node);
        let vitals = vitals::Host::new(node, &fitness);
        let backups = backup::Backups::new(node, &fitness);
        let following = follow::Following::new(node, &backups);
        let slots = slots::Slots::new(node, &following, &symptoms);
        Arc::new(Self {
            node: Arc::clone(node),
            alerts: alerts::Alerts::new(node, &vitals),
            validation: validation::Validation::new(node),
            lags: lag::Lags::new(node, &following),
            regions: regions::Regions::new(node, &slots),
            buffers: warm::Buffers::new(node),
            fitness,
            vitals,
            symptoms,
            backups,
            following,
            slots,
        })
    }

    /// Runs the loop and the upkeep until the process ends. `orders` is from [`Node::new`].
    pub async fn run(self: Arc<Self>, orders: mpsc::Receiver<Order>) -> std::io::Result<()> {
        let (node, hooks) = (Arc::clone(&self.node), Arc::clone(&self));
        crate::run::run(node, hooks, orders, || self.start_upkeep()).await
    }

    /// The server starts backups, the follower, slots, subscriptions and regions, as subsystems.
    fn start_upkeep(&self) -> std::io::Result<()> {
        symptoms::start(Arc::clone(&self.node), Arc::clone(&self.symptoms))?;
        spawn("lag", lag::run(Arc::clone(&self.lags)));
        spawn("wal-retention", slots::wal_retention::run(Arc::clone(&self.slots)));
        spawn("validation", validation::run(Arc::clone(&self.validation)));
        spawn("alerts", alerts::run(Arc::clone(&self.alerts)));
        spawn("fitness", fitness::run(Arc::clone(&self.fitness)));
        spawn("wraparound", vitals::wraparound::run(Arc::clone(&self.vitals)));
        spawn("damage", damage::run(Arc::clone(&self.node)));
        spawn("failback", failback::run(Arc::clone(&self.node)));
        spawn("warm", warm::run(Arc::clone(&self.buffers)));
        spawn("analyze", analyze::run(Arc::clone(&self.node)));
        Ok(())
    }
}
