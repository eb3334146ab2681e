//! Opens the cluster's archive on this node, and proves that a new one can be used.

use std::sync::Arc;

use quorate_backup::{Access, Store, StoreError};
use quorate_core::NodeId;
use quorate_core::backup::{Location, location};

use super::apart;
use crate::node::Node;

/// Where the cluster's archive is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) to: String,
    pub(super) cluster: String,
    access: Access,
}

impl Place {
    /// The archive that the cluster document names now.
    pub(super) fn of(node: &Node) -> Result<Self, String> {
        let to = node.parts.consensus.state().document().archive.to.ok_or_else(|| {
            "the cluster has no archive: set archive.to in the cluster document (`quorate config edit`)"
                .to_owned()
        })?;
        Ok(Self::at(node, to))
    }

    fn at(node: &Node, to: String) -> Self {
        let state = node.parts.consensus.state();
        let (env_file, encrypt_to) =
            (Some(node.parts.archive_env.clone()), state.document().archive.encrypt_to);
        let access = Access { env_file, key_file: None, encrypt_to };
        Self { to, cluster: state.cluster_id.clone(), access }
    }

    /// Opens the archive, which decrypts if this node has the key. Blocks for as long as the store does.
    ///
    /// The archive's folder has had files since the cluster document was accepted. Without any, this node sees
    /// another store than the others, such as its own disk below a missing mount.
    pub(super) fn open(&self) -> Result<Arc<dyn Store>, quorate_backup::Error> {
        let store = self.unchecked()?;
        if !store.names("")?.is_empty() {
            return Ok(store);
        }
        let place = store.place("");
        Err(match location(&self.to) {
            Ok(Location::Bucket(_)) => StoreError::Empty { place }.into(),
            _ => StoreError::NotMounted { place }.into(),
        })
    }

    fn unchecked(&self) -> Result<Arc<dyn Store>, StoreError> {
        quorate_backup::open(&self.to, &self.cluster, &self.access)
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

/// Proves that this node can use a store as the cluster's archive, and finds the test files of
/// `others` there. This node's test file stays if the archive is accepted, and [`end_probe`]
/// removes it otherwise.
///
/// # Errors
/// The failure and a remedy.
pub async fn probe(node: &Node, to: String, others: &[NodeId]) -> Result<(), String> {
    let (me, place) = (node.parts.me.to_string(), Place::at(node, to));
    let others: Vec<String> = others.iter().map(ToString::to_string).collect();
    Ok(apart(move || Ok(quorate_backup::probe(&*place.unchecked()?, &me, &others)?)).await?)
}

/// Removes the test file of this node.
///
/// # Errors
/// The failure and a remedy.
pub async fn end_probe(node: &Node, to: String) -> Result<(), String> {
    let (me, place) = (node.parts.me.to_string(), Place::at(node, to));
    Ok(apart(move || Ok(quorate_backup::end_probe(&*place.unchecked()?, &me)?)).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_without_files_is_not_mounted() {
        let dir = tempfile::tempdir().unwrap();
        let to = dir.path().to_str().unwrap().to_owned();
        let place = Place { to, cluster: "c1".to_owned(), access: Access::default() };
        let refused = place.open().unwrap_err().to_string();
        assert!(refused.contains("not mounted"), "{refused}");
        quorate_backup::probe(&*place.unchecked().unwrap(), "n1", &[]).unwrap();
        place.open().unwrap();
    }
}
