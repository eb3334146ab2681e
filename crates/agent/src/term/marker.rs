//! The term's first commit (R10), and the row in `quorate.term` that names the writer.

use std::sync::Arc;

use quorate_postgres::{Admin, Error, Marker};
use quorate_replication::Level;
use tokio::time::{sleep, timeout};

use crate::node::{Lineage, Node};
use crate::shared::limits::{ACCESS_EVERY, OWN_ROW_WAIT};

/// Writes a marker, and returns once a commit set holds it. PostgreSQL's confirmation is not enough:
/// the aggregator's count of copies must agree.
///
/// # Errors
/// The reason, for `quorate status`.
pub(crate) async fn write(node: &Node) -> Result<(), String> {
    let admin = &node.parts.database.as_ref().ok_or("no data directory")?.admin;
    #[cfg(feature = "sabotage")]
    if crate::shared::sabotage::is("marker") {
        return Ok(());
    }
    if admin.write_marker().await.map_err(describe)? == Marker::LocalOnly {
        return Err("somebody cancelled its wait for standbys".to_owned());
    }
    let end = admin.current_flush_lsn().await.map_err(describe)?;
    let is_held = node.parts.aggregator.wait_for(end, Level::Flush).await;
    is_held.then_some(()).ok_or_else(|| "the term has ended".to_owned())
}

/// Compares the row with the consensus store, and records this term. Users can lock, drop or replace
/// the table, so no failure counts.
///
/// # Errors
/// The row shows that the store is older than the data.
pub(crate) async fn check_and_record(node: &Node, own: &Lineage) -> Result<(), String> {
    let Some(database) = &node.parts.database else { return Ok(()) };
    let limit = node.slowness().stretch(OWN_ROW_WAIT);
    let Ok(Ok(recorded)) = timeout(limit, database.admin.recorded_term()).await else {
        return Ok(());
    };
    let state = node.parts.consensus.state();
    if recorded.is_some_and(|row| state.authority.is_older_than(row, &own.forks)) {
        return Err(
            "the table quorate.term records a later term than this node's: stop all nodes, \
                    and see the guide to troubleshooting"
                .to_owned(),
        );
    }
    if recorded != Some((own.term, own.timeline)) {
        let _ = timeout(limit, record(node, &database.admin, own)).await;
    }
    Ok(())
}

/// Corrects the row while this node serves, such as after the restore of a dump. Runs until dropped.
pub(crate) async fn keep_recorded(node: Arc<Node>, own: Lineage) {
    let Some(database) = &node.parts.database else { return };
    loop {
        sleep(ACCESS_EVERY).await;
        if node.parts.gate.term() == Some(own.term)
            && !node.awaits_calm()
            && let Ok(false) = database.admin.is_recorded(own.term, own.timeline).await
        {
            record(&node, &database.admin, &own).await;
        }
    }
}

async fn record(node: &Node, admin: &Admin, own: &Lineage) {
    // `quorate status` reports statements that keep failing.
    let _ = Box::pin(admin.record_term(own.term, own.timeline, node.parts.me)).await;
}

fn describe(error: Error) -> String {
    let message = error.server_error().map(|it| format!("PostgreSQL reports: {}", it.message()));
    quorate_core::visible::line(&message.unwrap_or_else(move || error.to_string()))
}
