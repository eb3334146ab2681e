//! Recognizes an empty or restored disk, which may lack writes that it has confirmed. A store that
//! finds a loss by itself removes its tokens, and so gets the same treatment.
//!
//! The disk holds two tokens: the registered one, and the one to register next. So a crash at any
//! moment leaves the disk with the token that consensus has recorded.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_core::tables::TablesChange;
use quorate_core::{NodeId, State};
use tokio::time::sleep;

use super::Upkeep;
use crate::cluster::Cluster;
use crate::engine::{Engine, TOKENS, blocking};
use crate::flaw::{self, Flaw};
use crate::limits;
use crate::model::{decode, encode};

/// Registers a new token and incarnation. Returns the state afterwards.
pub(crate) async fn register(
    me: NodeId,
    engine: &dyn Engine,
    cluster: &dyn Cluster,
) -> io::Result<Arc<State>> {
    let no_majority = |rejection: crate::Rejection| io::Error::other(rejection.to_string());
    let expect = cluster.read().await.map_err(no_majority)?.tables.disks.get(&me).map(|d| d.token);
    let held: Option<[u64; 2]> = engine.get(TOKENS)?.map(|bytes| decode(&bytes)).transpose()?;
    let (tokens, intact) = match (held, expect) {
        (Some([current, next]), Some(known)) if known == current => ([current, next], true),
        (Some([_, next]), Some(known)) if known == next => ([next, cluster.random()], true),
        _ => ([cluster.random(), cluster.random()], expect.is_none()),
    };
    blocking(|| engine.commit(&[(TOKENS.to_vec(), Some(encode(&tokens)))].into()))?;
    let intact = intact || flaw::has(Flaw::TrustRestoredDisk);
    let change = TablesChange::Register { node: me, expect, token: tokens[1], intact };
    cluster.propose(change).await.map_err(no_majority)?;
    cluster.read().await.map_err(no_majority)
}

impl Upkeep {
    /// Renews the token periodically during writes, so that a restored snapshot of a running node
    /// has an outdated token.
    pub(super) async fn renew_token(self: Arc<Self>) {
        let store = &self.node.replica.store;
        let mut covered = 0;
        loop {
            sleep(limits::TOKEN_EVERY).await;
            let commits = store.commits.load(Ordering::Relaxed);
            if commits == covered {
                continue;
            }
            match register(store.me, &*store.engine, &*self.node.cluster).await {
                Ok(_) => covered = commits,
                Err(error) => {
                    tracing::debug!(
                        %error,
                        "cannot renew the disk token that detects a restored disk"
                    );
                }
            }
        }
    }
}
