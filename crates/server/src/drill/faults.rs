//! The failures that a node causes to itself in a drill, and how each one ends.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_agent::features::regions;
use quorate_agent::{Database, Node};
use quorate_api::drills::Fault;
use quorate_gateway::Door;
use quorate_link::Kind;
use quorate_postgres::{KeptLog, PageFiles};
use tokio::task::{AbortHandle, spawn_blocking};

use super::FAULT_MAX;

/// Streams between nodes that a simulated network failure stops. Control requests still pass,
/// because they end the drill.
const ALL_STREAMS: [Kind; 7] =
    [Kind::Consensus, Kind::Heartbeat, Kind::Wal, Kind::Sql, Kind::Tables, Kind::Spare, Kind::Warm];

/// Causes and ends this node's failures.
pub struct Faults {
    node: Arc<Node>,
    door: Door,
    /// The timer that ends the current failure if the conducting node does not.
    end: Mutex<Option<AbortHandle>>,
    /// The drill's changes to the server.
    done: Mutex<Done>,
}

/// The drill's changes to the server. Only these are undone.
#[derive(Default)]
struct Done {
    paused_replay: bool,
    cut_region: bool,
    kept_log: Option<KeptLog>,
}

impl Faults {
    /// A node without a failure.
    pub fn new(node: Arc<Node>, door: Door) -> Arc<Self> {
        Arc::new(Self { node, door, end: Mutex::default(), done: Mutex::default() })
    }

    /// Begins a failure, which ends by itself after [`FAULT_MAX`]. Works only during a recorded
    /// drill.
    ///
    /// # Errors
    /// The reason why this is impossible.
    pub async fn begin(self: &Arc<Self>, fault: Fault) -> Result<(), String> {
        let state = self.node.parts.consensus.state();
        let now = quorate_agent::node::wall_millis();
        if state.drill.as_ref().is_none_or(|d| d.until <= now) {
            return Err("no drill is running: nodes inject failures only in drills".to_owned());
        }
        self.heal_later(FAULT_MAX);
        let outage = self.node.parts.links.outage();
        match fault {
            Fault::KillPostgres => self.crash()?,
            Fault::Lose => {
                self.door.close();
                outage.begin(&ALL_STREAMS, FAULT_MAX);
                self.crash()?;
            }
            Fault::Isolate => outage.begin(&ALL_STREAMS, FAULT_MAX),
            Fault::Mute => outage.begin(&[Kind::Consensus], FAULT_MAX),
            Fault::PauseReplay => {
                let database = self.database()?;
                database.admin.pause_replay(true).await.map_err(|e| e.to_string())?;
                self.done().paused_replay = true;
            }
            Fault::OpenSlot => {
                let database = self.database()?;
                let kept = database.admin.keep_log().await.map_err(|e| e.to_string())?;
                self.done().kept_log = Some(kept);
            }
            Fault::CutRegion => {
                // A statement without an answer may still take effect.
                self.done().cut_region = true;
                self.cut_region(FAULT_MAX).await.map_err(|e| e.to_string())?;
            }
            Fault::ZeroPage => self.zero_page().await?,
        }
        tracing::warn!(?fault, "a drill has injected a failure into this node");
        Ok(())
    }

    /// Ends the failure. Returns the bytes of WAL that the drill's slot kept.
    pub async fn heal(&self) -> Option<u64> {
        let end = self.end.lock().unwrap_or_else(PoisonError::into_inner).take();
        let kept = self.kept_log().await;
        self.undo().await;
        if let Some(end) = end {
            end.abort();
        }
        kept
    }

    /// The file of the table that the drill `bad-page` damages. Each node finds it by itself, so no
    /// request can name another one.
    ///
    /// # Errors
    /// The reason why there is none.
    pub async fn drill_file(&self) -> Result<String, String> {
        let file = self.database()?.admin.drill_file().await.map_err(|e| e.to_string())?;
        file.ok_or_else(|| "this node lacks the drill's table".to_owned())
    }

    /// Nothing undoes this, because the drill drops the table.
    async fn zero_page(&self) -> Result<(), String> {
        let file = self.drill_file().await?;
        let options = Arc::clone(&self.database()?.options);
        let zeroed =
            spawn_blocking(move || PageFiles::open(&options)?.zero_first_page(&file)).await;
        let zeroed = zeroed.map_err(std::io::Error::from).flatten();
        zeroed.map_err(|error| format!("cannot damage the drill's table: {error}"))
    }

    async fn kept_log(&self) -> Option<u64> {
        let database = self.node.parts.database.as_ref()?;
        self.done().kept_log.as_ref()?;
        database.admin.kept_log().await.ok()?
    }

    async fn undo(&self) {
        self.node.parts.links.outage().end();
        self.door.open();
        let done = std::mem::take(&mut *self.done());
        if done.cut_region
            && let Err(error) = self.cut_region(Duration::ZERO).await
        {
            tracing::warn!(
                %error,
                "cannot reconnect this region after the drill: the streams resume in a minute"
            );
        }
        let Some(database) = self.node.parts.database.as_ref().filter(|_| done.paused_replay)
        else {
            return;
        };
        if let Err(error) = database.admin.pause_replay(false).await {
            // After a restart replay runs anyway, and a promoted server has nothing to replay.
            tracing::debug!(%error, "this node could not resume replay");
        }
    }

    async fn cut_region(&self, time: Duration) -> Result<(), quorate_regions::Error> {
        Box::pin(async { regions::admin(&self.node).await?.cut(time).await }).await
    }

    fn done(&self) -> MutexGuard<'_, Done> {
        self.done.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn heal_later(self: &Arc<Self>, after: Duration) {
        let this = Arc::clone(self);
        let end = tokio::spawn(async move {
            tokio::time::sleep(after).await;
            tracing::warn!(
                "the drill did not undo the injected failure in time: this node undoes the failure \
                 now"
            );
            this.undo().await;
        });
        let mut kept = self.end.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(earlier) = kept.replace(end.abort_handle()) {
            earlier.abort();
        }
    }

    fn crash(&self) -> Result<(), String> {
        match self.database()?.server.crash() {
            true => Ok(()),
            false => Err("PostgreSQL is not running on this node".to_owned()),
        }
    }

    fn database(&self) -> Result<&Arc<Database>, String> {
        self.node
            .parts
            .database
            .as_ref()
            .ok_or_else(|| "a witness has no data directory".to_owned())
    }
}
