//! Findings about where the nodes are: lines and disks that are too slow for a failover, and a
//! writer that is not the preferred one.

use super::Scene;
use crate::authority::lease::{LENGTH_MAX, LeaseTiming};
use crate::failback::preferred;
use crate::finding::{Finding, Severity};
use crate::human_readable::seconds;
use crate::slowness::Obstacle;

pub(super) fn find(scene: &Scene<'_>, all: &mut Vec<Finding>) {
    let line_remedy = match LeaseTiming::of(scene.document.suspect_after()).length < LENGTH_MAX {
        true => "Raise suspect_after_ms to 1000, which makes leases longer",
        false => "Look for congestion with `mtr`, or place the nodes closer together",
    };
    for (node, status) in scene.statuses() {
        for (other, _) in scene.statuses().filter(|(other, _)| node < *other) {
            all.extend(Obstacle::of_line(scene.view, node, other).map(|line| {
                let finding = Finding::new("hosts", "line-slow", line.to_string());
                finding.about(format!("{node}/{other}")).remedy(line_remedy)
            }));
        }
        // The disk of the WAL has this finding much earlier. Quorate's own files may be on another.
        let disk = Obstacle::of_disk(scene.view, node).filter(|_| !status.symptoms.has_bad_disk());
        all.extend(disk.map(|disk| {
            let finding = Finding::new("hosts", "disk-slow", disk.to_string());
            finding.about(node).remedy("Check the disk of the node's directory, and its load")
        }));
    }
    all.extend(misplaced_writer(scene));
}

fn misplaced_writer(scene: &Scene<'_>) -> Option<Finding> {
    let (writer, _) = scene.writer.filter(|_| scene.view.state.authority.switchover.is_none())?;
    let node = preferred(scene.view)?;
    let sentence =
        format!("{writer} writes, although {node} has a higher priority and could write");
    let otherwise = match scene.document.failback_after() {
        Some(after) => format!("wait until {node} has been ready for at least {}", seconds(after)),
        None => "set failback_after_ms to let the writer return by itself".to_owned(),
    };
    let remedy = format!("Run `quorate switchover --to {node}`, or {otherwise}");
    let finding = Finding::new("cluster", "writer-not-preferred", sentence);
    Some(finding.about(writer).severity(Severity::Info).remedy(remedy))
}
