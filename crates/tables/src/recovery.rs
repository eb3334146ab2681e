//! Opens a node's store, opens it again after a failure, and replaces it if it is damaged.
//!
//! The engine rejects all writes after a failed one, because it no longer knows what is on disk.
//! So recovery takes the same path as a restart, with the same checks for lost writes.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_core::{NodeId, State};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::engine::{self, Directory, blocking, is_damage};
use crate::instance::Instance;
use crate::limits;
use crate::message::Network;
use crate::replica::Store;

pub(crate) struct Recovery {
    pub(crate) me: NodeId,
    pub(crate) dir: PathBuf,
    pub(crate) cluster: Arc<dyn Cluster>,
    pub(crate) network: Arc<dyn Network>,
}

impl Recovery {
    pub(crate) async fn open(&self) -> io::Result<(Instance, Directory)> {
        // Opening the engine takes seconds, which are wasted without a majority.
        self.state().await?;
        match self.start().await {
            Err(error) if is_damage(&error) => {
                let damage = error.to_string();
                self.check_replaceable(&damage).await?;
                self.set_aside(&damage)?;
                self.start().await
            }
            started => started,
        }
    }

    /// Replaces the instance whenever its store has failed. Until then, the old instance
    /// coordinates requests with the other nodes' copies.
    pub(crate) async fn keep_open(
        self,
        mut directory: Directory,
        current: watch::Sender<Arc<Instance>>,
    ) {
        let (mut pause, mut tried) = (limits::REOPEN_PAUSE_MIN, None::<Instant>);
        loop {
            let old = Arc::clone(&current.borrow());
            let store = &old.upkeep.node.replica.store;
            old.upkeep.set_damaged_stores(blocking(|| engine::damaged_stores(&self.dir)));
            sleep(limits::UPKEEP_EVERY).await;
            if let Err(error) = blocking(|| directory.sync()) {
                store.fail(&error);
            }
            let since = tried.map_or(limits::RELAPSE_WITHIN, |at| at.elapsed());
            if store.failure().is_none() || since < pause || !store.engine.has_room() {
                continue;
            }
            let is_relapse = since < limits::RELAPSE_WITHIN;
            pause = if is_relapse { 2 * pause } else { limits::REOPEN_PAUSE_MIN };
            pause = pause.min(limits::REOPEN_PAUSE_MAX);
            match self.reopen(store, &directory, is_relapse).await {
                Ok((new, opened)) => {
                    directory = opened;
                    current.send_modify(|instance| {
                        new.upkeep.set_port(instance.upkeep.port());
                        *instance = Arc::new(new);
                    });
                    tracing::info!("the store of quorum tables is open again");
                }
                Err(error) => old.upkeep.set_obstacle(error.to_string()),
            }
            tried = Some(Instant::now());
        }
    }

    async fn reopen(
        &self,
        store: &Store,
        directory: &Directory,
        is_relapse: bool,
    ) -> io::Result<(Instance, Directory)> {
        // A failed store still serves reads, so it stays open while no successor could start.
        self.state().await?;
        // A compaction that meets damage only makes later writes fail. Reading finds the cause.
        if is_relapse && !store.is_closed() && store.damage().is_none() {
            let read =
                blocking(|| store.engine.scan(&[0], &[u8::MAX], false, &mut |_, _| Ok(true)));
            read.unwrap_or_else(|error| store.fail(&error));
        }
        let damage = store.damage().clone();
        if let Some(damage) = &damage {
            self.check_replaceable(damage).await?;
        }
        store.close();
        blocking(|| directory.close());
        if let Some(damage) = &damage {
            self.set_aside(damage)?;
            *store.damage() = None;
        }
        self.open().await
    }

    async fn start(&self) -> io::Result<(Instance, Directory)> {
        let directory = blocking(|| Directory::open(&self.dir)).map_err(|error| {
            let advice = format!("check {} and its disk. Quorate tries again", self.dir.display());
            if is_damage(&error) { error } else { io::Error::other(format!("{error}: {advice}")) }
        })?;
        let (engine, cluster) = (Arc::clone(&directory.engine), Arc::clone(&self.cluster));
        match Instance::start(self.me, engine, cluster, Arc::clone(&self.network)).await {
            Ok(instance) => Ok((instance, directory)),
            Err(error) => {
                blocking(|| directory.close());
                Err(error)
            }
        }
    }

    /// Rejects the replacement of a damaged store that other nodes could not refill.
    async fn check_replaceable(&self, damage: &str) -> io::Result<()> {
        let state = self.state().await?;
        let layout = &state.tables.layout;
        let remedy = if layout.ranges().any(|range| layout.is_only_copy(range, self.me)) {
            format!(
                "Quorate keeps the store, because it has the only copy of some items. To give up \
                 those items, stop Quorate on {}, move the contents of {} away, and start Quorate",
                self.me,
                self.dir.display()
            )
        } else if !engine::has_room(&self.dir) {
            "Free up disk space, and Quorate replaces the store".to_owned()
        } else {
            return Ok(());
        };
        Err(io::Error::other(format!("{damage}. {remedy}")))
    }

    fn set_aside(&self, damage: &str) -> io::Result<()> {
        let aside = blocking(|| engine::set_aside(&self.dir))?;
        tracing::error!(
            error = %damage,
            directory = %aside.display(),
            "Quorate set a damaged store of quorum tables aside, and fetches its items from the \
             other nodes: check the disk"
        );
        Ok(())
    }

    async fn state(&self) -> io::Result<Arc<State>> {
        self.cluster.read().await.map_err(|rejection| io::Error::other(rejection.to_string()))
    }
}
