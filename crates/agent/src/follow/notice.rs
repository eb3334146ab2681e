//! `superseded.json`: how a former leader learns of the new one, if only its archive reaches both.

use std::sync::Arc;

use quorate_core::state::{Claim, LeadChange, State};
use tokio::time::{sleep, timeout};

use super::archive::with_store;
use super::limits::NOTICE_EVERY;
use super::watch::yield_to_claim;
use crate::node::Node;

/// Runs until the process ends. A store that hangs blocks only this task, and one thread.
pub(super) async fn run(node: Arc<Node>) {
    let (mut states, mut posted) = (node.parts.consensus.watch(), None);
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        let writes = state.authority.writer == Some(node.parts.me);
        let is_first = !node.following.lock().has_read_notice;
        if state.lead.leads()
            && (writes || is_first)
            && node.parts.database.is_some()
            && let Some(folder) = state.places().archive
            && let Ok(Some(claim)) =
                with_store(&node, &folder, |s| quorate_backup::superseded(&*s)).await
        {
            yield_to_claim(&node, &claim).await;
        }
        node.following.lock().has_read_notice = !state.cluster_id.is_empty();
        post(&node, &state, &mut posted).await;
        point_to_leader(&node, &state, &mut posted).await;
        let is_news =
            |now: &Arc<State>| (&now.cluster_id, &now.lead) != (&state.cluster_id, &state.lead);
        if timeout(NOTICE_EVERY, states.wait_for(is_news)).await.is_ok_and(|news| news.is_err()) {
            sleep(NOTICE_EVERY).await;
        }
    }
}

/// Leaves this cluster's claim in the former leader's archive, once.
async fn post(node: &Node, state: &State, posted: &mut Option<Claim>) {
    let (Some((claim, Some(folder))), Some(_)) = (&state.lead.untold, &node.parts.database) else {
        return;
    };
    if posted.as_ref() != Some(claim) {
        let own = claim.clone();
        let written = with_store(node, folder, move |s| quorate_backup::supersede(&*s, &own)).await;
        *posted = written.is_ok().then(|| claim.clone());
        node.following.lock().unposted = written.err();
    }
    // Without a link, no confirmation can come.
    if posted.is_some() && state.lead.partner().is_none() {
        let _ = node.propose(LeadChange::Told { number: claim.number }.into()).await;
    }
}

/// After a planned change, leaves the leader's claim in this cluster's own archive, once. A cluster
/// that follows only that archive would otherwise take it for current.
async fn point_to_leader(node: &Node, state: &State, posted: &mut Option<Claim>) {
    let has_led = state.lead.source().is_some() && state.lead.rehearsed.is_some();
    let folder = state.places().archive.filter(|_| has_led && node.parts.database.is_some());
    let theirs = node.following.remote_status().and_then(|(remote, _)| remote.claim);
    let is_new = |claim: &Claim| posted.as_ref().is_none_or(|old| old.number != claim.number);
    let Some((folder, claim)) = folder.zip(theirs.filter(is_new)) else { return };
    let written = with_store(node, &folder, move |store| {
        if quorate_backup::superseded(&*store)?.is_none_or(|old| old.timeline < claim.timeline) {
            quorate_backup::supersede(&*store, &claim)?;
        }
        Ok(claim)
    });
    *posted = written.await.ok();
}
