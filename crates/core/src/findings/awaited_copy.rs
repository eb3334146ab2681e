//! The finding that writes wait until a node has copied or repaired its data.

use std::collections::BTreeSet;

use super::{Scene, recent};
use crate::NodeId;
use crate::because::list;
use crate::coordinator::ClusterView;
use crate::document::Timing;
use crate::finding::Finding;
use crate::status::Doing;

pub(super) fn find(scene: &Scene<'_>, all: &mut Vec<Finding>) {
    all.extend(awaited_copy(scene));
}

fn awaited_copy(scene: &Scene<'_>) -> Option<Finding> {
    let Scene { view, document, .. } = scene;
    let authority = &view.state.authority;
    // It need not serve yet: a term's first commit waits like any other.
    let writer = authority.writer?;
    let report = recent(view, writer)?.writer.as_ref().filter(|it| it.term == authority.term)?;
    let counts = |node: &NodeId| document.node(*node).counts(document.timing);
    let mut holders = report.standbys.keys().copied().filter(counts).chain([writer]).collect();
    if authority.rule()?.is_commit_set(&holders) {
        return None;
    }
    // A lost standby's link stays open for some seconds, and the remedy must do without it.
    holders.retain(|node| recent(view, *node).is_some());
    let copying = scene.statuses().filter(|(node, status)| {
        counts(node) && matches!(status.doing, Doing::Cloning | Doing::Rewinding)
    });
    let copying: Vec<_> = copying
        .map(|(node, it)| {
            format!("{node} ({})", it.progress.as_deref().unwrap_or("no estimate yet"))
        })
        .collect();
    let steps = steps_to_write(view, &holders);
    // If the document allows fewer copies, the coordinator changes the rule by itself.
    if copying.is_empty() || steps.is_empty() {
        return None;
    }
    let sentence = format!("writes wait for the copy of data to {}", list(&copying));
    let remedy = format!(
        "To write sooner, start an absent standby, or {}. With that change, new commits are only on \
         {} until the copy ends, and are lost with the data there. Undo the change afterwards",
        steps.join(" and "),
        list(&holders)
    );
    Some(Finding::new("cluster", "writes-await-copy", sentence).critical().remedy(remedy))
}

/// The changes of the cluster document after which `holders` are enough.
pub(crate) fn steps_to_write(view: &ClusterView<'_>, holders: &BTreeSet<NodeId>) -> Vec<String> {
    let document = view.state.document();
    let counts = |node: &NodeId| document.node(*node).counts(document.timing);
    let nodes = view.state.data_nodes().filter(counts).count();
    let lower = |key, least: u8, present: usize| {
        (usize::from(least) > present).then(|| format!("run `quorate config set {key} {present}`"))
    };
    let copies = lower("min_copies", document.least_copies(nodes), holders.len());
    let timing = match document.timing {
        Timing::Quorum => None,
        Timing::Sync if copies.is_some() || !document.sync_nodes.is_subset(holders) => {
            Some("run `quorate config set timing quorum`".to_owned())
        }
        Timing::Sync | Timing::SemiSync | Timing::Async => return Vec::new(),
    };
    let zones = holders.iter().filter_map(|node| Some(&view.state.nodes.get(node)?.zone));
    let zones =
        lower("min_copy_zones", document.least_zones(), zones.collect::<BTreeSet<_>>().len());
    [timing, zones, copies].into_iter().flatten().collect()
}
