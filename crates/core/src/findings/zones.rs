//! Settings with which the loss of one zone costs commits or stops writes, although others would not.
//!
//! These findings follow from the cluster document and the members, so an absent node changes none.

use std::collections::BTreeSet;

use super::Scene;
use crate::NodeId;
use crate::because::list;
use crate::document::Timing;
use crate::finding::{Finding, Severity};

const ID: &str = "zone-loss";

pub(super) fn find(scene: &Scene<'_>, all: &mut Vec<Finding>) {
    let Some(zones) = spread(scene).filter(|_| scene.view.state.lead.leads()) else { return };
    let of_quorums = zones.iter().find_map(|zone| holds_a_quorum(scene, zone));
    all.extend(of_quorums.or_else(|| zones.iter().find_map(|zone| leaves_too_few(scene, zone))));
}

/// The named zones of the nodes that hold commits. `None` if all are in one zone, or if commits do not
/// wait for standbys: no setting of zones then protects them.
pub(super) fn spread<'a>(scene: &Scene<'a>) -> Option<BTreeSet<&'a str>> {
    let state = scene.view.state;
    let zone = |node: &NodeId| Some(state.nodes.get(node)?.zone.as_str());
    let mut zones: BTreeSet<&str> = holders(scene).iter().filter_map(zone).collect();
    let is_spread = zones.len() > 1 && scene.document.timing != Timing::Async;
    zones.remove("");
    is_spread.then_some(zones)
}

/// The members in a zone, witnesses included.
pub(super) fn nodes_in(scene: &Scene<'_>, zone: &str) -> BTreeSet<NodeId> {
    let inside = scene.view.state.nodes.iter().filter(|(_, node)| node.zone == zone);
    inside.map(|(name, _)| *name).collect()
}

/// The nodes whose copies count for a commit.
fn holders(scene: &Scene<'_>) -> BTreeSet<NodeId> {
    let counts = |node: &NodeId| scene.document.node(*node).counts(scene.document.timing);
    scene.view.state.data_nodes().filter(counts).collect()
}

/// Whether the voters outside a zone could elect a writer there.
fn can_elect_without(scene: &Scene<'_>, zone: &str) -> bool {
    let (voters, lost) = (scene.view.voters, nodes_in(scene, zone));
    let may_write = |node: &NodeId| scene.document.node(*node).may_write();
    2 * voters.difference(&lost).count() > voters.len()
        && holders(scene).difference(&lost).any(may_write)
}

/// The zone alone can confirm a commit. So no election is safe without it (rule R5).
fn holds_a_quorum(scene: &Scene<'_>, zone: &str) -> Option<Finding> {
    let (document, holders) = (&scene.document, holders(scene));
    let inside = &holders & &nodes_in(scene, zone);
    let (copies, remedy) = match document.timing {
        Timing::Quorum if document.copy_zones > 1 => return None,
        Timing::Sync if !document.sync_nodes.is_subset(&inside) => return None,
        Timing::Async => return None,
        // One copy is a choice against all redundancy, and allows no second zone.
        Timing::Quorum if document.copies < 2 => return None,
        Timing::Quorum => (document.copies, "Run `quorate config set copy_zones 2`"),
        Timing::Sync => (document.copies.max(2), "Add a node of another zone to sync_nodes"),
        Timing::SemiSync => {
            (2, "Run `quorate config set timing quorum`, then `quorate config set copy_zones 2`")
        }
    };
    let effect = match can_elect_without(scene, zone) {
        true => "stops all writes, although the other zones have a majority",
        false => "may lose acknowledged commits",
    };
    let sentence = format!(
        "a commit may exist only on {} in zone {zone}, so the loss of that zone {effect}",
        list(&inside)
    );
    (inside.len() >= usize::from(copies))
        .then(|| Finding::new("cluster", ID, sentence).remedy(remedy))
}

/// The other zones could elect a writer, but its commits would wait for more copies or zones. That is
/// only a note if the operator has asked for it.
fn leaves_too_few(scene: &Scene<'_>, zone: &str) -> Option<Finding> {
    let (document, holders) = (&scene.document, holders(scene));
    if document.timing != Timing::Quorum || !can_elect_without(scene, zone) {
        return None;
    }
    let left = &holders - &nodes_in(scene, zone);
    let zone_of = |node: &NodeId| Some(&scene.view.state.nodes.get(node)?.zone);
    let zones_left = left.iter().filter_map(zone_of).collect::<BTreeSet<_>>().len();
    let limits = [
        ("min_copies", document.least_copies(holders.len()), left.len(), document.min_copies),
        ("min_copy_zones", document.least_zones(), zones_left, document.min_copy_zones),
    ];
    let (setting, least, possible, chosen) =
        limits.into_iter().find(|(_, least, possible, _)| usize::from(*least) > *possible)?;
    let sentence = format!(
        "the loss of zone {zone} stops all writes, because it leaves only {} and {setting} is {least}",
        list(&left)
    );
    let remedy = format!(
        "Add a data node in another zone, or accept less redundancy after such a loss: \
         `quorate config set {setting} {possible}`"
    );
    let severity = if chosen.is_some() { Severity::Info } else { Severity::Warning };
    Some(Finding::new("cluster", ID, sentence).severity(severity).remedy(remedy))
}
