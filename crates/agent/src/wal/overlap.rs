//! Runs the overlapped flush while the cluster document asks for it. Commits never depend on these
//! tasks: without them, they wait for the standbys' PostgreSQL.

use std::io;
use std::sync::Arc;

use quorate_core::state::State;
use quorate_core::{NodeId, Term};
use quorate_link::{LinkStream, frame};
use quorate_postgres::Promoted;
use quorate_replication::{EarlyReader, TailError, send_early_wal, store_early_wal};
use tokio::time::sleep;

use crate::node::Node;
use crate::shared::limits::{
    HELLO_BYTES_MAX, OVERLAP_FAILED_RETRY, POSITION_POLL, TAIL_LINK_RETRY,
};
use crate::wal;
use crate::wal::feed::{Answer, Follow, Hello, greet};

/// The writer's part. Runs until it is dropped, at the end of the term.
pub(crate) async fn read_early_wal(node: Arc<Node>, term: Term, promoted: Promoted) {
    let Some(database) = &node.parts.database else { return };
    let Some(segment_bytes) = database.wal.segment_bytes() else { return };
    let options = Arc::clone(&database.options);
    let open = move |at| quorate_postgres::open_segment(&options, promoted.tli, at, segment_bytes);
    let reader = EarlyReader {
        aggregator: Arc::clone(&node.parts.aggregator),
        term,
        fork: promoted.fork_lsn,
        segment_bytes,
        dir: database.options.data_dir.join("pg_wal"),
        open: Arc::new(open),
    };
    let mut states = node.parts.consensus.watch();
    while states.wait_for(|state| state.document().overlaps()).await.is_ok() {
        if !reader.aggregator.begin_overlap(term, promoted.tli, promoted.fork_lsn) {
            sleep(POSITION_POLL).await;
            continue;
        }
        let is_off = async { states.wait_for(|state| !state.document().overlaps()).await.is_ok() };
        let ended = tokio::select! {
            ended = reader.run() => ended,
            _ = is_off => continue,
        };
        let Err(error) = ended else { return };
        tracing::warn!(
            %error,
            "cannot read WAL before its flush: commits are safe, but wait for two flushes"
        );
        sleep(OVERLAP_FAILED_RETRY).await;
    }
}

/// The writer's end of a standby's link for early WAL.
pub(crate) async fn serve(node: &Node, peer: NodeId, term: Term, mut stream: LinkStream) {
    let reigning = node.reigning.borrow().clone().filter(|reigning| reigning.term == term);
    let link = reigning.as_ref().and_then(|_| node.parts.aggregator.attach_tail(peer, term));
    let answer = match link {
        Some(_) => Answer::welcome(Vec::new()),
        None => Answer::NotServing { because: "it sends this node no early WAL yet".to_owned() },
    };
    let is_answered = frame::write_json(&mut stream, &answer, HELLO_BYTES_MAX).await.is_ok();
    let (Some(link), Some(mut reigning), true) = (link, reigning, is_answered) else { return };
    tracing::info!(%peer, "a standby stores commits while this writer flushes them");
    let sending = async { send_early_wal(stream.into_this_runtime()?, link).await };
    tokio::select! {
        ended = wal::thread::run(sending) => tracing::debug!(%peer, ?ended, "early WAL ended"),
        _ = reigning.closed.wait_for(|closed| *closed) => {}
    }
}

/// A standby's part, while its walreceiver is connected to the writer.
pub(crate) async fn receive_early_wal(follow: &Follow) -> ! {
    let is_wanted = |state: &Arc<State>| {
        state.document().overlaps() && state.authority.cohort().contains(&follow.me)
    };
    let mut states = follow.database.states();
    while states.wait_for(is_wanted).await.is_ok() {
        let is_off = async { states.wait_for(|state| !is_wanted(state)).await.is_ok() };
        tokio::select! {
            () = receive_once(follow) => {}
            _ = is_off => {}
        }
    }
    std::future::pending().await
}

async fn receive_once(follow: &Follow) {
    let received = async {
        let tail = follow.database.wal.open_tail().await;
        let tail = tail.map_err(|error| TailError::Store(io::Error::other(error)))?;
        match greet(&follow.links, follow.from, &Hello::Tail { term: follow.term }).await? {
            (Answer::NotServing { because }, _) => Err(io::Error::other(because).into()),
            (_, stream) => store_early_wal(stream, tail, &follow.database.ceiling).await,
        }
    };
    let ended = received.await;
    if let Err(TailError::Store(error)) = ended {
        tracing::warn!(%error, "cannot store early WAL: commits are safe, but may be slower");
        return sleep(OVERLAP_FAILED_RETRY).await;
    }
    tracing::debug!(?ended, "early WAL ended");
    sleep(TAIL_LINK_RETRY).await;
}
