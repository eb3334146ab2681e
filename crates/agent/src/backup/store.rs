//! Opens the cluster's archive on this node, and proves that a new one can be used.

use std::sync::Arc;

use quorate_backup::{Store, StoreError};
use quorate_core::NodeId;

use super::apart;
use crate::node::Node;

/// Where the cluster's archive is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) to: String,
    pub(super) cluster: String,
}

impl Place {
    /// The archive that the cluster document names now.
    pub(super) fn of(node: &Node) -> Result<Self, String> {
        let state = node.parts.consensus.state();
        let to = state.document().archive.to.ok_or_else(|| {
            "the cluster has no archive: set archive.to in the cluster document (`quorate config edit`)"
                .to_owned()
        })?;
        Ok(Self { to, cluster: state.cluster_id.clone() })
    }

    /// Opens the archive. Blocks for as long as the store does.
    pub(super) fn open(&self) -> Result<Arc<dyn Store>, quorate_backup::Error> {
        mounted(&self.to, &self.cluster)
    }
}

/// Opens the cluster's archive.
pub(super) async fn store(node: &Node) -> Result<Arc<dyn Store>, String> {
    let place = Place::of(node)?;
    Ok(apart(move || place.open()).await?)
}

/// Returns when the cluster document names another archive than `to`, which may never answer.
pub(super) async fn replaced(node: &Node, to: Option<&str>) {
    let mut state = node.parts.consensus.watch();
    let other = state.wait_for(|state| state.document().archive.to.as_deref() != to).await.is_ok();
    if !other {
        // Consensus has stopped, and this process ends.
        std::future::pending::<()>().await;
    }
}

/// Opens the archive. Its folder has had files since the cluster document was accepted: without any, its file
/// system is not mounted here, and what is written would fill this host's own disk.
fn mounted(to: &str, cluster: &str) -> Result<Arc<dyn Store>, quorate_backup::Error> {
    let store = quorate_backup::open(to, cluster)?;
    if store.names("")?.is_empty() {
        return Err(StoreError::NotMounted { place: store.place("") }.into());
    }
    Ok(store)
}

/// Proves that this node can use a directory as the cluster's archive, and that it sees there what `others` wrote
/// before. The test file stays if the archive is accepted, and [`end_probe`] removes it otherwise.
///
/// # Errors
/// What is wrong, and what to do.
pub async fn probe(node: &Node, to: String, others: &[NodeId]) -> Result<(), String> {
    let (me, cluster) =
        (node.parts.me.to_string(), node.parts.consensus.state().cluster_id.clone());
    let others: Vec<String> = others.iter().map(ToString::to_string).collect();
    Ok(apart(move || Ok(quorate_backup::probe(&to, &cluster, &me, &others)?)).await?)
}

/// Removes the test file of this node.
///
/// # Errors
/// What is wrong, and what to do.
pub async fn end_probe(node: &Node, to: String) -> Result<(), String> {
    let (me, cluster) =
        (node.parts.me.to_string(), node.parts.consensus.state().cluster_id.clone());
    Ok(apart(move || Ok(quorate_backup::end_probe(&to, &cluster, &me)?)).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_without_files_is_not_mounted() {
        let dir = tempfile::tempdir().unwrap();
        let to = dir.path().to_str().unwrap();
        let refused = mounted(to, "c1").unwrap_err().to_string();
        assert!(refused.contains("not mounted"), "{refused}");
        quorate_backup::probe(to, "c1", "n1", &[]).unwrap();
        mounted(to, "c1").unwrap();
    }
}
