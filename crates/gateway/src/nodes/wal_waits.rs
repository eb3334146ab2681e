//! Asks the writer's node to wait until a commit quorum holds all its WAL.
//!
//! A thread's clients share one stream, because a new one would cost each commit a TLS handshake. Its
//! first frame is the first request, and each further byte is another. Older nodes close the stream
//! after one answer.

use std::cell::Cell;
use std::io;

use quorate_core::{NodeId, Term};
use quorate_replication::Rounds;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::nodes::stream_header;
use crate::stream::{BoxStream, Stream};
use crate::world::{View, World};

const AGAIN: &[u8] = &[1];

/// The asking end.
#[derive(Default)]
pub(crate) struct WalWaits {
    /// Each round has the term whose WAL is held, if it is.
    rounds: Rounds<Option<Term>>,
    idle: Cell<Option<(Term, BoxStream)>>,
}

impl WalWaits {
    /// Waits for the WAL that this writer has by now. False if the writer is lost first.
    pub(crate) async fn wait(&self, world: &dyn World, node: NodeId, term: Term) -> bool {
        // During a switchover the view has no writer, but the last commits are still answered.
        let is_lost = |view: &View| view.term > term || view.lost.contains(&node);
        let lost = async {
            let mut changes = world.changes();
            while !is_lost(&world.view()) && changes.changed().await.is_ok() {}
        };
        tokio::select! {
            held = self.rounds.join(self.round(world, node, term)) => held == Some(term),
            () = lost => false,
        }
    }

    async fn round(&self, world: &dyn World, node: NodeId, term: Term) -> Option<Term> {
        if let Some((_, stream)) = self.idle.take().filter(|(of, _)| *of == term)
            && let Ok(held) = self.ask(stream, AGAIN, term).await
        {
            return held;
        }
        let stream = world.dial(node).await.ok()?;
        self.ask(stream, &stream_header::settled(term), term).await.ok()?
    }

    async fn ask(
        &self,
        mut stream: BoxStream,
        request: &[u8],
        term: Term,
    ) -> io::Result<Option<Term>> {
        stream.write_all(request).await?;
        stream.flush().await?;
        let is_held = stream.read_u8().await? == 1;
        self.idle.set(Some((term, stream)));
        Ok(is_held.then_some(term))
    }
}

/// Answers requests on the writer's node, until the stream ends.
pub(crate) async fn serve(
    mut stream: impl Stream,
    world: &dyn World,
    term: Term,
) -> io::Result<()> {
    let gate = world.local().map(|local| local.gate);
    let serves = || gate.as_ref().is_some_and(|gate| gate.term() == Some(term));
    loop {
        let is_held = serves() && world.replicate_wal().await && serves();
        stream.write_u8(u8::from(is_held)).await?;
        stream.flush().await?;
        if stream.read_u8().await.is_err() {
            return Ok(());
        }
    }
}
