//! Findings about damaged pages.

use super::{Scene, of_rule};
use crate::NodeId;
use crate::alert::Rule;
use crate::because::list;
use crate::damage::{Damage, Flaw, Stopped};
use crate::finding::Finding;

/// The area in which released programs report `page-damaged`.
const AREA: &str = "backups";

pub(super) fn find(scene: &Scene<'_>, all: &mut Vec<Finding>) {
    for (node, status) in scene.statuses() {
        let damage = status.known_damage();
        if damage.count > 0 {
            let finding = of_rule(AREA, Rule::PageDamaged, sentence(node, &damage));
            all.push(finding.about(node).critical());
        }
        all.extend(damage.stopped.map(|it| stopped(node, &it)));
    }
}

fn sentence(node: NodeId, damage: &Damage) -> String {
    let mut parts = Vec::new();
    for flaw in Flaw::ALL {
        let pages: Vec<_> = damage.pages.iter().filter(|it| it.flaw == flaw).collect();
        if !pages.is_empty() {
            parts.push(format!("there is {} on {node} in {}", flaw.words(), list(pages)));
        }
    }
    if damage.count > damage.pages.len() {
        parts.push(format!("{node} has {} damaged pages in all", damage.count));
    }
    parts.join("; ")
}

fn stopped(node: NodeId, Stopped { source, pages }: &Stopped) -> Finding {
    let (name, repair) = match source {
        Some(writer) => {
            (writer.to_string(), "Run `quorate switchover` if another standby is intact")
        }
        None => ("the cluster's source".to_owned(), "Repair the page there"),
    };
    let sentence = format!(
        "{node} has stopped copying, and has not replaced its data: {name} has damage in {}",
        list(pages)
    );
    let remedy = format!(
        "{repair}. If no server has a good copy, run `quorate rebuild {node} --accept-damage`"
    );
    Finding::new(AREA, "source-damaged", sentence).about(node).remedy(remedy).critical()
}
