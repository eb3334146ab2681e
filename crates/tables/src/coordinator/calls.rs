//! Sends a request to several copies, and collects replies until there are enough.

use std::sync::Arc;

use quorate_core::NodeId;
use quorate_core::tables::Layout;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use super::Coordinator;
use crate::limits;
use crate::message::{Envelope, Reply, Request, Responder};

/// Why an attempt failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Miss {
    /// A copy works under this newer layout number.
    Outdated(u64),
    /// A copy was not ready, but may be soon.
    NotReady,
    /// The answers were from different rounds.
    Again,
    /// Too few copies answered.
    TooFew,
}

/// One request to several nodes.
pub(super) struct Calls {
    replies: mpsc::UnboundedReceiver<(NodeId, Reply)>,
    deadline: Instant,
    pub(super) envelope: Arc<Envelope>,
}

impl Calls {
    /// The next reply. `None` after the last one, or at the deadline.
    pub(super) async fn next(&mut self) -> Option<(NodeId, Reply)> {
        timeout_at(self.deadline, self.replies.recv()).await.ok()?
    }

    /// Passes replies to `is_enough` until it returns true.
    pub(super) async fn until(
        &mut self,
        mut is_enough: impl FnMut(NodeId, Reply) -> bool,
    ) -> Result<(), Miss> {
        let mut miss = Miss::TooFew;
        while let Some((node, reply)) = self.next().await {
            match reply {
                Reply::Outdated(layout) => return Err(Miss::Outdated(layout)),
                Reply::NotReady => miss = Miss::NotReady,
                reply => {
                    if is_enough(node, reply) {
                        return Ok(());
                    }
                }
            }
        }
        Err(miss)
    }
}

impl Coordinator {
    pub(super) fn send(
        &self,
        layout: &Layout,
        nodes: impl IntoIterator<Item = NodeId>,
        request: Request,
        deadline: Instant,
    ) -> Calls {
        let envelope = Arc::new(Envelope { layout: layout.number, request });
        let (queue, replies) = mpsc::unbounded_channel();
        for node in nodes {
            let queue = queue.clone();
            let responder = Responder::new(move |reply| drop(queue.send((node, reply))));
            match node == self.me {
                true => self.replica.handle(Arc::clone(&envelope), responder),
                false => self.network.send(node, Arc::clone(&envelope), responder),
            }
        }
        Calls { replies, deadline, envelope }
    }

    /// Sends a request to one node at once. The future is its reply.
    pub(crate) fn call(
        &self,
        layout: &Layout,
        node: NodeId,
        request: Request,
    ) -> impl Future<Output = Reply> + use<> {
        let mut calls = self.send(layout, [node], request, Instant::now() + limits::REQUEST_WITHIN);
        async move { calls.next().await.map_or(Reply::Lost, |(_, reply)| reply) }
    }

    /// Waits until another attempt may succeed. Returns whether to make one.
    pub(super) async fn recovers(&self, miss: Miss, deadline: Instant) -> bool {
        match miss {
            Miss::Outdated(layout) => drop(self.replica.reaches(layout).await),
            Miss::NotReady => sleep(limits::RETRY_PAUSE).await,
            Miss::Again => {}
            Miss::TooFew => return false,
        }
        Instant::now() < deadline
    }
}
