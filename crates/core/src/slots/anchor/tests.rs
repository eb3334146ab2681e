use super::*;
use crate::slots::Kind;

/// A writer whose slots keep WAL from ten bytes before their positions.
#[derive(Default)]
struct Writer {
    slots: BTreeMap<String, u64>,
    stored: Option<Record>,
    timeline: TimelineId,
    is_followed: bool,
}

fn horizon(at: u64) -> Horizon {
    Horizon { restart: Lsn(at - 10), confirmed: Lsn(at), xmin: at as u32 }
}

fn slot(name: &str, at: u64) -> Slot {
    Slot {
        name: name.to_owned(),
        kind: Kind::Logical,
        plugin: Some("pgoutput".to_owned()),
        database: Some("shop".to_owned()),
        restart: Some(horizon(at).restart),
        confirmed: Some(Lsn(at)),
        two_phase: name == "prepared",
        ..Slot::default()
    }
}

impl Writer {
    /// Moves consumers, and returns the steps that follow. Checks the invariant after each.
    fn after(&mut self, moves: &[(&str, u64)]) -> String {
        self.slots.extend(moves.iter().map(|(name, at)| ((*name).to_owned(), *at)));
        let mut steps: Vec<String> = Vec::new();
        while let Some(step) = self.next(steps.last().is_some_and(|it| it.starts_with("copy"))) {
            steps.push(self.perform(step));
            assert!(steps.len() < 9, "{steps:?}");
            if let Some(record) = &self.stored {
                let mut own = [ANCHOR, GUARD].into_iter().filter_map(|name| self.slots.get(name));
                assert!(own.any(|at| horizon(*at).protects(record.files.at)), "{steps:?}");
                assert!(Lsn(self.slots[ANCHOR]) <= record.floor(), "{steps:?}");
            }
        }
        steps.join(", ")
    }

    fn next(&self, is_new: bool) -> Option<SaveStep> {
        let slots: Vec<_> = self.slots.iter().map(|(name, at)| slot(name, *at)).collect();
        let consumers = slots.iter().filter(|it| !is_own(&it.name));
        let saved = |it: &Slot| (it.name.clone(), SavedSlot::of(it, Lsn(0)).unwrap());
        let files = self.slots.get(ANCHOR).map(|at| Files { at: horizon(*at), ..Files::default() });
        next_step(&SaveView {
            timeline: self.timeline,
            stored: self.stored.as_ref(),
            wanted: &consumers.map(saved).collect(),
            slots: &slots,
            files: files.as_ref(),
            is_new,
            is_due: true,
            is_followed: self.is_followed,
        })
    }

    fn perform(&mut self, step: SaveStep) -> String {
        let (to, text) = match step {
            SaveStep::Erase => {
                self.stored = None;
                return "erase".to_owned();
            }
            SaveStep::Drop(name) => {
                self.slots.remove(name);
                return format!("drop {}", name.rsplit('_').next().unwrap());
            }
            SaveStep::Write(files, slots) => {
                let text = format!("write {}", slots.len());
                self.stored = Some(Record { system_id: 1, timeline: self.timeline, files, slots });
                return text;
            }
            SaveStep::CopyFrom(name) => (self.slots[&name], format!("copy {name}")),
            SaveStep::Advance(to) => (to.0, format!("advance {}", to.0)),
        };
        let former = self.slots.insert(ANCHOR.to_owned(), to);
        if let Some(former) = former.filter(|_| self.stored.is_some()) {
            self.slots.entry(GUARD.to_owned()).or_insert(former);
        }
        text
    }
}

#[test]
fn the_anchor_follows_the_slowest_consumer_behind_a_guard() {
    let mut writer = Writer::default();
    assert_eq!(writer.after(&[]), "");
    assert_eq!(writer.after(&[("a", 200), ("b", 100)]), "copy b, write 2");
    assert_eq!(writer.after(&[("a", 300)]), "write 2");
    assert_eq!(writer.after(&[("b", 400)]), "write 2, advance 300, write 2");
    assert_eq!(writer.after(&[("a", 500)]), "write 2", "standbys still need the guard");
    writer.is_followed = true;
    assert_eq!(writer.after(&[]), "drop guard, advance 400, write 2, drop guard");
    assert_eq!(writer.after(&[("older", 50)]), "copy older, write 3, drop guard");
    writer.slots.retain(|name, _| is_own(name));
    assert_eq!(writer.after(&[]), "erase, drop anchor");
}

#[test]
fn a_record_that_nothing_has_protected_is_erased() {
    let mut writer = Writer::default();
    writer.after(&[("a", 100)]);
    writer.slots.remove(ANCHOR);
    assert_eq!(writer.after(&[]), "erase, copy a, write 1");
    writer.timeline = TimelineId(9);
    assert_eq!(writer.after(&[]), "erase, copy a, write 1");
}

#[test]
fn a_two_phase_slot_waits_for_earlier_prepared_transactions() {
    let mut writer = Writer::default();
    assert_eq!(writer.after(&[("prepared", 100)]), "copy prepared, write 0");
    assert_eq!(writer.after(&[("prepared", 105)]), "");
    assert_eq!(writer.after(&[("prepared", 200)]), "write 1, advance 190, write 1");
    let other = Slot { plugin: Some("test_decoding".to_owned()), ..slot("prepared", 100) };
    assert_eq!(SavedSlot::of(&other, Lsn(0)), None);
}

#[test]
fn transaction_ids_wrap_around() {
    let [before, after] = [u32::MAX - 5, 7].map(|xmin| Horizon { xmin, ..Horizon::default() });
    assert!(before.protects(after));
    assert!(!after.protects(before));
}

#[test]
fn minor_versions_without_the_fix_are_refused() {
    for version in [150_013, 160_009, 170_005] {
        assert!(check_version(version).is_ok());
        assert!(check_version(version - 1).is_err());
    }
    assert!(check_version(180_000).is_ok());
}
