//! States of slots: budget, lag, what happens next, and the consequences for consumers.

use std::collections::BTreeMap;
use std::time::Duration;

use super::growth_rate::lasts;
use super::{
    DiskLevel, DiskStanding, DropPolicy, Kept, Level, Next, Pace, Slot, SlotSpec, SlotStanding,
};
use crate::because::Because;
use crate::human_readable::{bytes, seconds};
use crate::lag::Ends;
use crate::limits::{SLOT_NEAR_PERCENT, SLOT_OVER_GRACE, SLOT_RELAX_PERCENT};
use crate::{Lsn, Moment};

/// Facts about a server's slots.
#[derive(Debug)]
pub struct SlotView<'a> {
    /// The server's slots.
    pub slots: &'a [Slot],
    /// Adopted slots in the cluster document.
    pub specs: &'a BTreeMap<String, SlotSpec>,
    /// The end of the server's WAL.
    pub end: Lsn,
    /// The disk that holds its WAL, if known.
    pub disk: Option<&'a DiskStanding>,
    /// Whether it is the writer. Budgets apply only there.
    pub writes: bool,
    /// Whether automation is paused.
    pub paused: bool,
    /// Now, by this host's clock.
    pub now: Moment,
}

/// Determines the states of one server's slots over time.
#[derive(Debug, Default)]
pub struct Judge {
    ends: Ends,
    slots: BTreeMap<String, Memory>,
}

/// State that the judge keeps for each slot between checks.
#[derive(Debug, Default)]
struct Memory {
    pace: Pace,
    near: bool,
    /// Since when it has been above its budget.
    over: Option<Moment>,
}

/// A slot's kept WAL, compared with its budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Budget {
    Within,
    Near,
    Over { since: Moment },
}

impl Memory {
    fn see(&mut self, retained: u64, spec: &SlotSpec, now: Moment) -> Budget {
        let share = |percent: u64| spec.max_bytes / 100 * percent;
        let near = if self.near { SLOT_RELAX_PERCENT } else { SLOT_NEAR_PERCENT };
        self.near = retained >= share(near);
        if retained <= spec.max_bytes {
            self.over = None;
            return if self.near { Budget::Near } else { Budget::Within };
        }
        Budget::Over { since: *self.over.get_or_insert(now) }
    }
}

impl Judge {
    /// Returns the state of every slot, and the names of the slots to drop now. The slot that
    /// exceeds its budget most comes first, because it frees most.
    pub fn see(&mut self, view: &SlotView<'_>) -> (Vec<SlotStanding>, Vec<String>) {
        self.ends.note(view.end, view.now);
        self.slots.retain(|name, _| view.slots.iter().any(|s| s.name == *name));
        let mut due: Vec<(u64, String)> = Vec::new();
        let mut standings = Vec::with_capacity(view.slots.len());
        for slot in view.slots {
            let (standing, drop) = self.judge(slot, view);
            if let (true, Some(spec)) = (drop, &standing.spec) {
                let overrun = standing.retained.saturating_sub(spec.max_bytes);
                due.push((overrun, slot.name.clone()));
            }
            standings.push(standing);
        }
        due.sort_by(|a, b| b.0.cmp(&a.0).then_with(|| a.1.cmp(&b.1)));
        (standings, due.into_iter().map(|(_, name)| name).collect())
    }

    fn judge(&mut self, slot: &Slot, view: &SlotView<'_>) -> (SlotStanding, bool) {
        let retained = retained(slot, view.end);
        let memory = self.slots.entry(slot.name.clone()).or_default();
        memory.pace.note(retained, view.now);
        let grows = memory.pace.grows();
        let spec = view.specs.get(&slot.name).filter(|_| !slot.temporary);
        let budget = spec.map(|spec| memory.see(retained, spec, view.now));
        let behind = slot.reached().map(|at| self.ends.behind(at, view.now));
        let left = spec.map(|s| s.max_bytes.saturating_sub(retained));
        let mut standing = SlotStanding {
            slot: slot.clone(),
            spec: spec.cloned(),
            retained,
            frees: frees(slot, view),
            lag_ms: behind.map(|b| b.time.as_millis() as u64),
            grows,
            budget_ms: left.and_then(|left| lasts(left, grows)),
            disk_ms: view.disk.and_then(|d| lasts(d.disk.free, grows)),
            level: Level::Fine,
            next: Next::Nothing,
            because: Because::default(),
        };
        let short = view.disk.is_some_and(|d| d.level > DiskLevel::Fine);
        let drop = match budget {
            _ if slot.kept == Kept::Lost || slot.invalid.is_some() => lost(&mut standing),
            Some(Budget::Over { since }) if view.writes => {
                let waited = view.now.since(since) >= SLOT_OVER_GRACE || short;
                over(&mut standing, waited, view.paused)
            }
            Some(budget) => within(&mut standing, budget),
            None if slot.temporary || slot.synced || slot.detects_conflicts() => {
                passing(&mut standing)
            }
            None => unknown(&mut standing, short),
        };
        (standing, drop)
    }
}

fn retained(slot: &Slot, end: Lsn) -> u64 {
    match (slot.kept, slot.restart) {
        (Kept::Held | Kept::Unreserved, Some(from)) => end.bytes_since(from),
        (Kept::Nothing | Kept::Lost, _) | (_, None) => 0,
    }
}

/// Bytes of WAL that only this slot keeps.
fn frees(slot: &Slot, view: &SlotView<'_>) -> u64 {
    let others = view.slots.iter().filter(|s| s.name != slot.name);
    let most = others.map(|s| retained(s, view.end)).max().unwrap_or(0);
    retained(slot, view.end).saturating_sub(most)
}

impl SlotStanding {
    fn is(&mut self, rule: &str, level: Level, next: Next, text: String) -> bool {
        (self.level, self.next, self.because) = (level, next, Because::new(rule, text));
        false
    }

    /// Such as `slot cdc keeps 48.0 MB of WAL`.
    fn keeps(&self) -> String {
        format!("slot {} keeps {} of WAL", self.slot.name, bytes(self.retained))
    }

    /// The consequences of dropping it.
    pub fn loses(&self) -> String {
        let what = match (&self.spec, self.slot.active_pid) {
            (Some(spec), _) => {
                format!("{} ({}) must copy the tables again", spec.consumer, spec.owner)
            }
            (None, Some(_)) => {
                "the slot's connected consumer must copy the tables again".to_owned()
            }
            (None, None) => {
                "the slot's consumer, not connected now, must copy the tables again".to_owned()
            }
        };
        match self.frees {
            0 => format!("{what}. The drop frees nothing yet: another slot keeps the same WAL"),
            more => format!("{what}. The drop frees {} at the next checkpoint", bytes(more)),
        }
    }
}

fn until(ms: Option<u64>) -> Option<String> {
    ms.map(|ms| seconds(Duration::from_millis(ms)))
}

fn lost(standing: &mut SlotStanding) -> bool {
    let name = &standing.slot.name;
    let why = standing.slot.invalid.as_deref().unwrap_or("WAL that the slot needs is gone");
    let text = match &standing.spec {
        Some(spec) => format!(
            "slot {name} is no longer usable ({why}): drop it with `quorate slots drop {name}`. \
             Then {} ({}) must copy the tables again",
            spec.consumer, spec.owner
        ),
        None => format!(
            "slot {name}, which has no owner, is no longer usable ({why}): drop it with `quorate \
             slots drop {name}`"
        ),
    };
    let next = if standing.spec.is_some() { Next::Page } else { Next::Warn };
    standing.is("slot-08", Level::Lost, next, text)
}

/// Returns whether the slot is dropped now.
fn over(standing: &mut SlotStanding, waited: bool, paused: bool) -> bool {
    let Some(spec) = standing.spec.clone() else { return false };
    let (keeps, loses) = (standing.keeps(), standing.loses());
    let name = standing.slot.name.clone();
    let more = format!("{keeps}, more than its budget of {}", bytes(spec.max_bytes));
    match spec.drop {
        DropPolicy::Never => {
            let text = format!(
                "{more}. Quorate keeps the slot (policy `never`). Writes stop when the disk is \
                 almost full, unless {} ({}) catches up",
                spec.consumer, spec.owner
            );
            standing.is("slot-06", Level::Over, Next::Page, text)
        }
        DropPolicy::Approval => {
            let text = format!(
                "{more}. Decide whether to drop the slot (`quorate slots drop {name}`). After a \
                 drop, {loses}"
            );
            standing.is("slot-04", Level::Over, Next::Approve, text)
        }
        DropPolicy::Auto if paused => {
            let text = format!("{more}. Quorate would drop the slot, but automation is paused");
            standing.is("slot-05", Level::Over, Next::Approve, text)
        }
        DropPolicy::Auto => {
            let text = format!("{more}: Quorate drops the slot (policy `auto`). Then {loses}");
            standing.is("slot-05", Level::Over, Next::Drop, text);
            waited
        }
    }
}

fn within(standing: &mut SlotStanding, budget: Budget) -> bool {
    let Some(spec) = standing.spec.clone() else { return false };
    let of = format!("{} (budget {})", standing.keeps(), bytes(spec.max_bytes));
    let full = until(standing.budget_ms).map_or_else(String::new, |t| format!(", full in {t}"));
    if matches!(budget, Budget::Near | Budget::Over { .. }) {
        let then = match spec.drop {
            DropPolicy::Never => "Quorate keeps the slot even above its budget",
            DropPolicy::Approval => "You decide whether to drop the slot if it exceeds its budget",
            DropPolicy::Auto => "Quorate drops the slot if it exceeds its budget",
        };
        let text = format!("{of}{full}; {} ({}) reads it. {then}", spec.consumer, spec.owner);
        return standing.is("slot-03", Level::Near, Next::Warn, text);
    }
    if let (Some(max), Some(lag)) = (spec.max_lag_ms, standing.lag_ms)
        && lag > max
    {
        let (late, max) = (until(Some(lag)), until(Some(max)));
        let text = format!(
            "slot {}: {} ({}) has a replication lag of {}, and max_lag_ms allows {}. The \
             {of}{full}",
            standing.slot.name,
            spec.consumer,
            spec.owner,
            late.unwrap_or_default(),
            max.unwrap_or_default(),
        );
        return standing.is("slot-02", Level::Late, Next::Warn, text);
    }
    standing.is("slot-01", Level::Fine, Next::Nothing, format!("{of}{full}"))
}

fn passing(standing: &mut SlotStanding) -> bool {
    let why = match standing.slot.temporary {
        true => "the slot ends with its session",
        false if standing.slot.detects_conflicts() => {
            "PostgreSQL uses the slot for subscriptions with retain_dead_tuples"
        }
        false => "PostgreSQL synchronizes the slot from the writer",
    };
    let text = format!("{}: {why}", standing.keeps());
    standing.is("slot-09", Level::Fine, Next::Nothing, text)
}

fn unknown(standing: &mut SlotStanding, short: bool) -> bool {
    let name = &standing.slot.name;
    let read = if standing.slot.active_pid.is_some() { "a client reads it" } else { "unread" };
    let grows = until(standing.disk_ms)
        .map_or_else(String::new, |t| format!(". This slot alone fills the disk in {t}"));
    let text = format!(
        "{}, and has no owner ({read}){grows}. Run `quorate slots adopt {name}` or `quorate slots \
         drop {name}`. Quorate does not drop the slot by itself",
        standing.keeps()
    );
    let next = if short { Next::Page } else { Next::Warn };
    standing.is("slot-07", Level::Unknown, next, text)
}

#[cfg(test)]
#[path = "judge/tests.rs"]
mod tests;
