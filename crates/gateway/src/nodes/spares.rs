//! Streams for server connections that a thread dials ahead, while their clients wait for something
//! else: for the lookup of a role, or for a writer's promotion.
//!
//! Nothing is sent on a spare stream, so the other node checks its gate only when the stream is used.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_core::NodeId;
use tokio::task::JoinHandle;

use crate::limits;
use crate::stream::BoxStream;
use crate::world::World;

/// Spare streams of a thread: more than a pool of the default size can use.
const SPARES_MAX: usize = 32;

/// How long one is kept. The other node closes it after [`limits::STARTUP_WAIT`].
const SPARE_KEPT: Duration = Duration::from_secs(6);

/// A stream, and how long its dial took.
type Dialled = Result<(BoxStream, Duration), String>;

/// A thread's spare streams, oldest first.
#[derive(Default)]
pub(crate) struct Spares {
    all: RefCell<Vec<Spare>>,
    dial_time: Cell<Duration>,
}

/// A dial. One that has failed stays until it expires, so that it is not repeated at once.
struct Spare {
    node: NodeId,
    began: Instant,
    task: JoinHandle<Dialled>,
}

impl Spares {
    /// Begins one more dial, unless there are `wanted` spare streams to this node.
    pub(crate) fn prepare(&self, world: &Arc<dyn World>, node: NodeId, wanted: usize) {
        let mut all = self.all.borrow_mut();
        all.retain(|spare| spare.node == node);
        let under_way = all.iter().filter(|spare| !spare.task.is_finished()).count();
        if all.len() < wanted.min(SPARES_MAX) && under_way < limits::DIALS_MAX {
            let world = Arc::clone(world);
            let task = tokio::task::spawn_local(async move { dial(&*world, node).await });
            all.push(Spare { node, began: Instant::now(), task });
        }
    }

    /// A spare stream to the writer's node, or else a new one.
    pub(crate) async fn stream(
        &self,
        world: &dyn World,
        node: NodeId,
    ) -> Result<BoxStream, String> {
        let (stream, dial_time) = match self.take(node) {
            Some(mut spare) => (&mut spare.task).await.map_err(|error| error.to_string())??,
            None => dial(world, node).await?,
        };
        self.dial_time.set(dial_time);
        Ok(stream)
    }

    /// How long the last dial of such a stream took: about three round trips.
    pub(crate) fn dial_time(&self) -> Duration {
        self.dial_time.get()
    }

    /// Closes the streams that nobody has needed. A dial runs to its end, because its failure
    /// shows that the gateway may be cut off.
    pub(crate) fn expire(&self) {
        let stays = |spare: &Spare| spare.began.elapsed() < SPARE_KEPT || !spare.task.is_finished();
        self.all.borrow_mut().retain(stays);
    }

    /// Closes all streams after one has failed, because they may lead to a process that has ended.
    pub(crate) fn clear(&self) {
        self.all.borrow_mut().clear();
    }

    fn take(&self, node: NodeId) -> Option<Spare> {
        let mut all = self.all.borrow_mut();
        let at = all.iter().position(|spare| spare.node == node)?;
        Some(all.remove(at))
    }
}

impl Drop for Spare {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn dial(world: &dyn World, node: NodeId) -> Dialled {
    let began = Instant::now();
    let stream = world.dial(node).await?;
    Ok((stream, began.elapsed()))
}
