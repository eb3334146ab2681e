//! Dials the possible winners during an election, because the first commit waits for a standby's
//! stream, and dialling takes three round trips.
//!
//! Such a stream carries nothing until the winner is known, so R2 and R4 hold as for any other.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::NodeId;
use quorate_link::{Kind, LinkStream, Links};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::shared::limits::HELLO_WAIT;

/// With shorter round trips, a dial ends before the winner's promotion anyway.
pub(crate) const ROUND_TRIP_MIN: Duration = Duration::from_millis(20);

/// A stream that is being dialled, or waits for its use. Dropping it closes the stream.
pub struct Dialled(oneshot::Sender<oneshot::Sender<LinkStream>>);

impl Dialled {
    /// `None` if the dial has failed, or the other node will not wait much longer.
    pub(crate) async fn stream(self) -> Option<LinkStream> {
        let (claim, stream) = oneshot::channel();
        self.0.send(claim).ok()?;
        stream.await.ok()
    }
}

pub(crate) fn dial(
    links: &Links,
    nodes: impl Iterator<Item = NodeId>,
) -> BTreeMap<NodeId, Dialled> {
    let dial_one = |node| {
        let (links, (dialled, claimed)) = (links.clone(), oneshot::channel());
        let dialled = Dialled(dialled);
        tokio::spawn(async move {
            let stream = links.dial(node, Kind::Wal).await.ok()?;
            timeout(HELLO_WAIT / 2, claimed).await.ok()?.ok()?.send(stream).ok()
        });
        (node, dialled)
    };
    nodes.map(dial_one).collect()
}
