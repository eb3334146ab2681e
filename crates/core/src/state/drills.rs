//! Drills in the replicated state: one runs at a time, and each leaves a record.

use super::{Applied, State, WallMillis};
use crate::NodeId;
use crate::authority::Phase;
use crate::because::Because;
use crate::drill::{Drill, Record, Running};
use crate::limits::DRILLS_MAX;

impl State {
    /// Checks whether a drill may begin now.
    ///
    /// # Errors
    /// The obstacle, and what to do.
    pub fn may_drill(&self, at: WallMillis) -> Result<(), String> {
        if let Some(other) = self.drill.as_ref().filter(|d| d.until > at) {
            return Err(format!(
                "{} conducts a drill already ({}): wait until it has ended, or `quorate drill \
                 abort`",
                other.conductor, other.drill
            ));
        }
        if self.paused {
            return Err("automation is paused: `quorate resume` first".to_owned());
        }
        if self.authority.phase != Phase::Serving || self.authority.switchover.is_some() {
            return Err("the writer is changing: try again when the new one serves".to_owned());
        }
        Ok(())
    }

    pub(super) fn begin_drill(
        &mut self,
        at: WallMillis,
        drill: Drill,
        conductor: NodeId,
        until: WallMillis,
    ) -> Applied {
        self.may_drill(at)?;
        let last = self.drills.back().map(|r| r.id).max(self.drill.as_ref().map(|d| d.id));
        let id = last.map_or(1, |id| id + 1);
        self.drill = Some(Running { id, drill, conductor, until });
        let text = format!("{conductor} begins the drill {drill} (number {id})");
        self.note(at, "drill-begun", Because::new("op-drill", text));
        Ok(())
    }

    pub(super) fn end_drill(&mut self, at: WallMillis, record: &Record) -> Applied {
        if self.drill.as_ref().is_none_or(|d| d.id != record.id) {
            return Err(format!("drill {} is not under way", record.id));
        }
        self.drill = None;
        let kind = format!("drill-{}", record.outcome.word());
        let text =
            format!("the drill {} (number {}): {}", record.drill, record.id, record.sentence);
        self.note(at, &kind, Because::new("op-drill", text));
        self.drills.push_back(record.clone());
        if self.drills.len() > DRILLS_MAX {
            self.drills.pop_front();
        }
        Ok(())
    }
}
