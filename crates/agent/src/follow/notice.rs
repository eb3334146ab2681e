//! `superseded.json`: how a former leader learns of the new one, if only its archive reaches both.

use std::sync::Arc;

use quorate_core::state::{Claim, LeadChange, State};
use tokio::time::{sleep, timeout};

use super::archive::with_store;
use super::limits::NOTICE_EVERY;
use super::watch::heed;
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
            heed(&node, &claim).await;
        }
        node.following.lock().has_read_notice = !state.cluster_id.is_empty();
        post(&node, &state, &mut posted).await;
        let is_news = |now: &Arc<State>| {
            (&now.cluster_id, &now.lead.untold) != (&state.cluster_id, &state.lead.untold)
        };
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
