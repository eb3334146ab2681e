//! Asks the other data nodes for their status, from a stopped node.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use quorate_api::cluster::Status;
use quorate_api::status::ClusterStatus;
use quorate_core::NodeId;
use quorate_core::limits::DISK_MOVE_SILENCE;
use quorate_core::state::State;
use quorate_link::{Identity, Kind, Links};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::config::Config;
use crate::web::client::{Ask, ask, read};

/// Longest wait for a node's answer.
const ANSWER_WAIT: Duration = Duration::from_secs(15);
/// The round trip that a dial allows for, because none was measured.
const ROUND_TRIP: Duration = Duration::from_millis(300);

/// Each node's answer, or why it gave none. Changes nothing on any node.
pub async fn statuses(config: &Config, state: &State) -> BTreeMap<NodeId, Result<ClusterStatus>> {
    let mut asked = JoinSet::new();
    for node in state.data_nodes().filter(|node| *node != config.file.name) {
        let (identity, peers) = (config.identity_dir(), crate::start::peers(config, state));
        let answer = Box::pin(async move {
            let links = Links::new(&Identity::load(&identity)?)?;
            links.set_peers(peers);
            links.set_slowness(ROUND_TRIP, Duration::ZERO);
            timeout(ANSWER_WAIT, status_of(&links, node)).await.context("no answer in time")?
        });
        asked.spawn(async move { (node, answer.await) });
    }
    asked.join_all().await.into_iter().collect()
}

async fn status_of(links: &Links, node: NodeId) -> Result<ClusterStatus> {
    let stream = match links.dial(node, Kind::Control).await {
        // It has heard this node's own process a moment ago (R18).
        Err(quorate_link::Error::SecondProcess(_)) => {
            sleep(DISK_MOVE_SILENCE).await;
            links.dial(node, Kind::Control).await?
        }
        stream => stream?,
    };
    read::<Status>(&ask(stream, Ask::of::<Status>(&())?).await?.map_err(|it| anyhow!(it.1))?)
}
