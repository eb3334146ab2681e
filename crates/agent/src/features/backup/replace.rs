//! Checks a restored database before the cluster gives up its own for it (R17).

use quorate_core::{Lsn, TimelineId};
use quorate_postgres::replacement;

use super::restore::explain;
use crate::node::Node;

/// Checks that this node can install the database that was restored to this timeline, and can then
/// be elected. Returns the position at which that timeline begins.
///
/// # Errors
/// The failed check and a remedy.
pub async fn check_restored(node: &Node, timeline: TimelineId) -> Result<Lsn, String> {
    let (me, state) = (node.parts.me, node.parts.consensus.state());
    state.may_replace(me)?;
    let database = node.parts.database.as_ref().ok_or("a witness has no data directory")?;
    if replacement::sealed(&database.options) != Some(timeline) {
        return Err(format!(
            "{me} has no restored data of timeline {timeline}: run `quorate restore --replace` \
             on {me}'s host"
        ));
    }
    // Such a node joins no election, and the next one has no other candidate.
    if node.own_status().is_none_or(|status| status.promised.is_none()) {
        return Err(format!("{me} has lost its promise file: restore on another node"));
    }
    let restored = replacement::server(&database.options);
    let control = quorate_postgres::read_control_data(&restored).await.map_err(explain)?;
    if state.system_id != Some(control.system_id) {
        return Err("the backup belongs to another cluster: use --into instead".to_owned());
    }
    let forks = quorate_postgres::history(&restored, timeline).map_err(explain)?;
    Ok(forks.last().map(|(_, at)| *at).unwrap_or_default())
}
