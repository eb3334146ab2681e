//! Findings about replication slots, and about a disk that stops writes.

use super::{Scene, of_rule, recent};
use crate::alert::Rule;
use crate::finding::{Finding, Severity};
use crate::slots::{Level, Next};
use crate::write_stop::WriteStop;

const AREA: &str = "slots";

pub(super) fn find(scene: &Scene<'_>, all: &mut Vec<Finding>) {
    for (name, record) in &scene.view.state.slots {
        if let Some(gap) = &record.gap {
            all.push(of_rule(AREA, Rule::SlotGap, &gap.because.sentence).about(name).critical());
        }
    }
    let Some((writer, report)) = scene.writer else { return };
    for trouble in &report.slots.worst {
        let (rule, severity) = match trouble.level {
            // Quorate drops the slot in a moment, and its gap has a finding of its own.
            Level::Over if trouble.next == Next::Drop => (Rule::SlotOverBudget, Severity::Warning),
            Level::Over | Level::Lost => (Rule::SlotOverBudget, Severity::Critical),
            Level::Near | Level::Late => (Rule::SlotNearBudget, Severity::Warning),
            Level::Unknown => (Rule::SlotUnknown, Severity::Warning),
            Level::Fine => continue,
        };
        let finding = of_rule(AREA, rule, &trouble.because.sentence);
        all.push(finding.about(&trouble.slot).severity(severity));
    }
    let more = (report.slots.troubled as usize).saturating_sub(report.slots.worst.len());
    if more > 0 {
        let sentence = format!("{more} more slots need attention");
        all.push(Finding::new(AREA, "more-slots", sentence).remedy("See `quorate slots`"));
    }
    if let Some(because) = recent(scene.view, writer).and_then(WriteStop::reported) {
        all.push(of_rule(AREA, Rule::WritesStopped, &because.sentence).about(writer).critical());
    }
}
