//! Keeps a new cluster's gateways closed until all peers have joined.
//!
//! The founder is alone at first. If it acknowledged a commit and then lost its directory, all
//! peers would be empty again, and a second cluster would silently take the place of the first. Two
//! hosts that pose as the founder could also each win some peers, but never each win all.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result};
use quorate_agent::Node;

use super::decide::is_formed;
use super::directory::{FORMING, remove_durably};
use super::limits::FORMING_LOOK;

/// Whether this node's cluster still waits for its first members.
pub(crate) struct Forming {
    file: PathBuf,
    peers: usize,
    closed: AtomicBool,
}

impl Forming {
    /// Reads the state from the node's directory.
    pub(super) fn load(dir: &Path, peers: usize) -> Result<Arc<Self>> {
        let file = dir.join(FORMING);
        let exists =
            file.try_exists().with_context(|| format!("cannot read {}", file.display()))?;
        Ok(Arc::new(Self { file, peers, closed: AtomicBool::new(exists) }))
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    /// The sentence for clients, while the gateway is closed.
    pub(crate) fn reason(&self) -> Option<String> {
        let sentence = "The cluster is new, and opens when all its peers have joined.";
        self.is_closed().then(|| sentence.to_owned())
    }

    /// Starts to watch for the moment at which the cluster is complete.
    pub(crate) fn watch(self: &Arc<Self>, node: &Arc<Node>) -> Arc<Self> {
        if self.is_closed() {
            quorate_tasks::spawn("forming", Arc::clone(self).open_when_formed(Arc::clone(node)));
        }
        Arc::clone(self)
    }

    async fn open_when_formed(self: Arc<Self>, node: Arc<Node>) {
        tracing::info!(peers = self.peers, "the gateway opens when all peers have joined");
        let consensus = &node.parts.consensus;
        while !is_formed(&consensus.state(), consensus.status().voters.len(), self.peers) {
            tokio::time::sleep(FORMING_LOOK).await;
        }
        if let Err(error) = remove_durably(&self.file) {
            tracing::warn!(%error, "cannot remove {}: remove it yourself", self.file.display());
        }
        self.closed.store(false, Ordering::SeqCst);
        tracing::info!("all peers have joined: the gateway is open");
    }
}
