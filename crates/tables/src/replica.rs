//! This node's copies: answers reads at once, and queues writes for the one thread that writes.

mod batch;
mod clock;
mod digests;
mod hints;
mod indexes;
mod read;
mod recent;
mod store;
mod write;

use std::io;
use std::sync::Arc;

pub(crate) use batch::Batch;
pub(crate) use hints::Hint;
pub(crate) use indexes::Backfill;
use quorate_core::{NodeId, State};
pub(crate) use store::{Stage, Store};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::engine::{self, Engine};
use crate::limits;
use crate::message::{Envelope, Reply, Request, Responder, Span};

/// Work on a batch. Returns the callback to run once the batch is on disk.
type Work = Box<dyn FnOnce(&mut Batch<'_>) -> io::Result<batch::Then> + Send>;

enum Job {
    /// Work under this state from now on.
    Adopt(Arc<State>),
    Write(Work, Option<OwnedSemaphorePermit>),
}

pub(crate) struct Replica {
    pub(crate) store: Arc<Store>,
    /// The state under which the copies work. This state lags slightly behind consensus.
    pub(crate) state: watch::Receiver<Arc<State>>,
    jobs: mpsc::UnboundedSender<Job>,
    /// Bytes that may still wait for the disk.
    room: Arc<Semaphore>,
    scans: Semaphore,
}

impl Replica {
    pub(crate) fn open(
        me: NodeId,
        incarnation: u32,
        engine: Arc<dyn Engine>,
        cluster: Arc<dyn Cluster>,
        state: Arc<State>,
    ) -> io::Result<Arc<Self>> {
        let store = Arc::new(Store::open(me, incarnation, engine, cluster)?);
        store.adopt(&state)?;
        let (publish, state) = watch::channel(state);
        let (jobs, mut queue) = mpsc::unbounded_channel();
        let (writer, mut taken) = (Arc::clone(&store), Vec::new());
        if engine::has_threads() {
            std::thread::Builder::new().name("tables-write".to_owned()).spawn(
                quorate_tasks::thread("tables-write", move || {
                    while queue.blocking_recv_many(&mut taken, limits::BATCH_OPERATIONS_MAX) > 0 {
                        perform(&writer, &publish, &mut taken);
                    }
                }),
            )?;
        } else {
            tokio::spawn(async move {
                while queue.recv_many(&mut taken, limits::BATCH_OPERATIONS_MAX).await > 0 {
                    perform(&writer, &publish, &mut taken);
                }
            });
        }
        let room = Arc::new(Semaphore::new(limits::WRITE_QUEUE_BYTES_MAX));
        Ok(Arc::new(Self { store, state, jobs, room, scans: Semaphore::new(limits::SCANS_MAX) }))
    }

    /// Makes the copies work under a newer state, after the writes already queued.
    pub(crate) fn adopt(&self, state: Arc<State>) {
        drop(self.jobs.send(Job::Adopt(state)));
    }

    /// Waits up to [`limits::LAYOUT_WAIT`] for the copies to reach this layout number. Returns
    /// `false` if the copies have not reached it.
    pub(crate) async fn reaches(&self, layout: u64) -> bool {
        let mut state = self.state.clone();
        let reached = state.wait_for(|state| state.tables.layout.number >= layout);
        timeout(limits::LAYOUT_WAIT, reached).await.is_ok_and(|reached| reached.is_ok())
    }

    /// Answers a request of a coordinator. Returns at once.
    pub(crate) fn handle(self: &Arc<Self>, envelope: Arc<Envelope>, responder: Responder) {
        if envelope.layout <= self.store.copies().layout {
            return self.dispatch(envelope, responder);
        }
        let replica = Arc::clone(self);
        tokio::spawn(async move {
            replica.reaches(envelope.layout).await;
            replica.dispatch(envelope, responder);
        });
    }

    fn dispatch(self: &Arc<Self>, envelope: Arc<Envelope>, responder: Responder) {
        if self.store.is_closed() {
            return responder.send(Reply::Failed);
        }
        let is_quick = match &envelope.request {
            Request::Clock { .. } => true,
            Request::Read { range, watermark, span: Span::Keys(keys) } => {
                keys.len() == 1 && self.store.copies().has_heard(*range, *watermark)
            }
            Request::Read { .. }
            | Request::Digests { .. }
            | Request::Listing { .. }
            | Request::Entries { .. } => false,
            _ => return self.write(envelope, responder),
        };
        if is_quick {
            return responder.send(read::answer(&self.store, &envelope));
        }
        let replica = Arc::clone(self);
        tokio::spawn(async move {
            if let Request::Read { range, watermark, .. } = envelope.request
                && !replica.store.copies().has_heard(range, watermark)
            {
                let raised = replica.run(move |batch| {
                    batch.raise(range, watermark);
                    Ok(())
                });
                drop(raised.await);
            }
            let _turn = replica.scans.acquire().await;
            responder.send(engine::blocking(|| read::answer(&replica.store, &envelope)));
        });
    }

    fn write(&self, envelope: Arc<Envelope>, responder: Responder) {
        let bytes = envelope.request.bytes() as u32;
        let Ok(room) = Arc::clone(&self.room).try_acquire_many_owned(bytes) else {
            return responder.send(Reply::Failed);
        };
        let work: Work = Box::new(move |batch| {
            let reply = write::answer(batch, &envelope)?;
            Ok(Box::new(move || responder.send(reply)))
        });
        drop(self.jobs.send(Job::Write(work, Some(room))));
    }

    /// Does this node's own work in the next batch, and waits until it is on disk.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Batch<'_>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (done, result) = oneshot::channel();
        let work: Work = Box::new(|batch| {
            let value = work(batch)?;
            Ok(Box::new(move || drop(done.send(value))))
        });
        drop(self.jobs.send(Job::Write(work, None)));
        result.await.map_err(|_| io::Error::other("the disk rejected a write"))
    }
}

/// Performs jobs in order. Neighbouring writes share one disk flush.
fn perform(store: &Store, publish: &watch::Sender<Arc<State>>, jobs: &mut Vec<Job>) {
    let mut batch = Batch::new(store);
    let mut rooms = Vec::new();
    for job in jobs.drain(..) {
        match job {
            Job::Write(work, room) => {
                rooms.push(room);
                match work(&mut batch) {
                    Ok(then) => batch.then(then),
                    Err(error) => store.fail(&error),
                }
            }
            Job::Adopt(state) if state.tables.layout.number < store.copies().layout => {}
            Job::Adopt(state) => {
                batch.commit();
                match store.adopt(&state) {
                    Ok(()) => drop(publish.send_replace(state)),
                    Err(error) => store.fail(&error),
                }
                batch = Batch::new(store);
            }
        }
    }
    batch.commit();
}
