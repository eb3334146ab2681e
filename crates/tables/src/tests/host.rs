//! A simulated node's substitutes for the disk, the network and consensus.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_core::tables::TablesChange;
use quorate_core::{Change, NodeId, State};
use tokio::sync::watch;

use super::world::World;
use crate::cluster::{Cluster, Rejection};
use crate::engine::{Changes, Engine, Visit};
use crate::message::{Envelope, Network, Responder};

pub(super) type Contents = BTreeMap<Vec<u8>, Bytes>;

#[derive(Default)]
pub(super) struct Disk(pub(super) Mutex<Contents>);

impl Engine for Disk {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        Ok(self.0.lock().unwrap().get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], reverse: bool, visit: Visit<'_>) -> io::Result<()> {
        let contents = self.0.lock().unwrap();
        let mut entries = contents.range(from.to_vec()..to.max(from).to_vec());
        while let Some((key, value)) = if reverse { entries.next_back() } else { entries.next() } {
            if !visit(key, value)? {
                break;
            }
        }
        Ok(())
    }

    fn commit(&self, changes: &Changes) -> io::Result<()> {
        let mut contents = self.0.lock().unwrap();
        for (key, value) in changes {
            match value {
                Some(value) => contents.insert(key.clone(), value.clone()),
                None => contents.remove(key),
            };
        }
        Ok(())
    }

    fn has_room(&self) -> bool {
        true
    }
}

/// One run of a node. After a crash, the node's tasks may continue, but cannot affect the cluster.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) world: World,
    pub(super) me: NodeId,
    pub(super) run: u32,
    pub(super) state: watch::Receiver<Arc<State>>,
}

impl Process {
    pub(super) fn runs(&self) -> bool {
        self.world.with(self.me, |host| host.run == self.run)
    }

    fn reach_consensus(&self) -> Result<(), Rejection> {
        let is_reached = self.runs() && !self.world.with(self.me, |host| host.is_deaf);
        is_reached.then_some(()).ok_or(Rejection::Unavailable("no majority".to_owned()))
    }
}

impl Cluster for Process {
    fn watch(&self) -> watch::Receiver<Arc<State>> {
        self.state.clone()
    }

    fn read(&self) -> BoxFuture<'_, Result<Arc<State>, Rejection>> {
        Box::pin(async { self.reach_consensus().map(|()| self.world.state()) })
    }

    fn propose(&self, change: TablesChange) -> BoxFuture<'_, Result<(), Rejection>> {
        Box::pin(async {
            self.reach_consensus()?;
            if matches!(change, TablesChange::Done { .. }) && self.world.lock().holds_steps {
                return Err(Rejection::Unavailable("held".to_owned()));
            }
            self.world.apply(Change::Tables { change }).map_err(Rejection::Refused)
        })
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.world.connects(self.me, node)
    }

    fn wall(&self) -> u64 {
        self.world.wall(self.me)
    }

    fn random(&self) -> u64 {
        self.world.lock().random.number()
    }
}

impl Network for Process {
    fn send(&self, to: NodeId, envelope: Arc<Envelope>, responder: Responder) {
        if self.runs() {
            self.world.send(self.me, to, envelope, responder);
        }
    }
}
