//! Carries another group's session, and ends it with this group's writer if it moves a shard.
//!
//! A move's subscription confirms rows that no standby has, and its slot is on one node. After a
//! change of writer, the move would go on without those rows. Citus aborts a move only if one of its
//! connections breaks, but the gateway takes idle sessions along to the next writer. Other sessions
//! keep that advantage.

use std::io;

use quorate_agent::node::Node;
use quorate_core::Term;
use quorate_link::clock;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, split};
use tokio::sync::watch;

use crate::limits::RELAY_BYTES;

/// Citus sends these on the sessions that it keeps until a move or split has ended: the first to the
/// source, the second to the target. In a row's value, they only cost a connection.
const STATEMENTS: [&[u8]; 2] = [b"CREATE PUBLICATION", b"CREATE SUBSCRIPTION"];
/// The most bytes of such words that an earlier chunk can have.
const OVERLAP: usize = STATEMENTS[1].len() - 1;

/// The term in which a session began a move.
#[derive(Debug, Clone, Copy)]
struct Move {
    term: Term,
    /// Whether this node was the writer. Its gate then knows of the term's end before its state does.
    is_local: bool,
}

impl Move {
    fn begin(node: &Node) -> Self {
        let state = node.parts.consensus.state();
        Self { term: state.authority.term, is_local: node.serves(&state).is_some() }
    }

    async fn lasts(self, node: &Node) -> bool {
        let is_open = !self.is_local || node.parts.gate.passed(self.term, clock::now).await;
        is_open && node.parts.consensus.state().authority.term == self.term
    }

    async fn over(self, node: &Node) {
        tokio::select! {
            () = node.parts.gate.over(self.term), if self.is_local => {}
            () = node.state_is(|state| state.authority.term != self.term) => {}
        }
    }
}

/// Copies between the caller and the gateway, until the session ends.
pub(crate) async fn carry(node: &Node, caller: impl AsyncRead + AsyncWrite, gateway: DuplexStream) {
    let (mut from_caller, mut to_caller) = split(caller);
    let (mut from_gateway, mut to_gateway) = split(gateway);
    let (begun, mut seen) = watch::channel(None::<Move>);
    let statements = async {
        let mut chunk = Vec::with_capacity(RELAY_BYTES);
        let mut search = Search::default();
        while from_caller.read_buf(&mut chunk).await? > 0 {
            if begun.borrow().is_none() && search.finds(&chunk) {
                begun.send_replace(Some(Move::begin(node)));
            }
            to_gateway.write_all(&chunk).await?;
            chunk.clear();
        }
        to_gateway.shutdown().await
    };
    let answers = async {
        let mut chunk = Vec::with_capacity(RELAY_BYTES);
        while from_gateway.read_buf(&mut chunk).await? > 0 {
            let present = *begun.borrow();
            if let Some(present) = present
                && !present.lasts(node).await
            {
                break;
            }
            to_caller.write_all(&chunk).await?;
            to_caller.flush().await?;
            chunk.clear();
        }
        io::Result::Ok(())
    };
    let aborted = async {
        let present = seen.wait_for(Option::is_some).await.ok().and_then(|it| *it)?;
        present.over(node).await;
        tracing::info!("the writer changes, so a move of a shard is aborted");
        Some(())
    };
    tokio::select! {
        Err(_) = statements => {}
        _ = answers => {}
        Some(()) = aborted => {}
    }
}

/// Looks for [`STATEMENTS`] in a stream of chunks.
#[derive(Debug, Default)]
struct Search {
    /// The last bytes so far.
    tail: Vec<u8>,
}

impl Search {
    fn finds(&mut self, chunk: &[u8]) -> bool {
        self.tail.extend(&chunk[..chunk.len().min(OVERLAP)]);
        let is_found = has_statement(&self.tail) || has_statement(chunk);
        if chunk.len() > OVERLAP {
            self.tail.extend(&chunk[chunk.len() - OVERLAP..]);
        }
        self.tail.drain(..self.tail.len().saturating_sub(OVERLAP));
        is_found
    }
}

fn has_statement(bytes: &[u8]) -> bool {
    let mut starts = bytes.iter().enumerate().filter(|(_, byte)| **byte == b'C');
    starts.any(|(at, _)| STATEMENTS.iter().any(|words| bytes[at..].starts_with(words)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_is_found_however_it_is_divided() {
        let finds = |text: &str, size| {
            let mut search = Search::default();
            text.as_bytes().chunks(size).any(|chunk| search.finds(chunk))
        };
        for size in 1..70 {
            assert!(finds("COMMIT; SET LOCAL a TO b; CREATE SUBSCRIPTION s CONNECTION", size));
            assert!(finds("CREATE PUBLICATION", size));
            assert!(!finds("CREATE TABLE subscription (); CREATE SUBSCRIPTIO", size));
        }
    }
}
