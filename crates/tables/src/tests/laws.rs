//! The laws of merging, the stored format, and the engine's contract.

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use quorate_core::tables::Table;
use quorate_dynamodb::{Edit, Item, Value};

use super::host::Disk;
use crate::engine::{Engine, Fjall};
use crate::model::{Cells, Key, Record, Register, Siblings, Version, encode};

fn version(time: u64) -> Version {
    Version { time, incarnation: 1 }
}

fn set(elements: &[&str]) -> Value {
    Value::SS(elements.iter().map(|element| (*element).to_owned()).collect())
}

fn key() -> Item {
    [("k".to_owned(), Value::S("1".to_owned()))].into()
}

fn value(time: u64) -> Bytes {
    encode(&Item::from([("v".to_owned(), Value::S(time.to_string()))]))
}

fn cells(choice: u8, time: u64) -> Record {
    let name = ["a", "b"][usize::from(choice % 2)].to_owned();
    let edit = match choice / 2 % 7 {
        0 => return Record::Cells(Cells::put(&Item::new(), version(time))),
        1 => return Record::Cells(Cells::put(&[(name, set(&["x"]))].into(), version(time))),
        2 => Edit::Set(name, Value::S(time.to_string())),
        3 => Edit::Set(name, set(&["y"])),
        4 => Edit::Add(name, set(&["x", "y"])),
        5 => Edit::Delete(name, set(&["x"])),
        _ => Edit::Remove(name),
    };
    Record::Cells(Cells::update(&key(), &[edit], version(time)).packed(choice >= 224))
}

/// Records of one kind, as a history of writes leaves them.
fn records(kind: u8, choices: &[u8]) -> Vec<Record> {
    let mut copies = [Siblings::default(), Siblings::default()];
    let write = |(choice, time): (&u8, u64)| match kind {
        0 => cells(*choice, time),
        1 => {
            let (own, read) = (usize::from(choice % 2), usize::from(choice / 2 % 3));
            let context = copies.get(read).map(|copy| copy.seen.clone()).unwrap_or_default();
            copies[own].merge(&Siblings::delete(context));
            copies[own].append(Version { time, incarnation: own as u32 }, value(time));
            Record::Siblings(copies[own].clone())
        }
        _ => {
            let promised = version(time + u64::from(choice % 4));
            Record::Register(Register {
                promised,
                accepted: version(time),
                value: Some(value(time)),
            })
        }
    };
    choices.iter().zip(1..).map(write).collect()
}

fn merged<'a>(mut records: impl Iterator<Item = &'a Record>) -> Record {
    let mut all = records.next().unwrap().clone();
    records.for_each(|record| all.merge(record));
    all
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn order_grouping_and_repetition_do_not_matter(
        kind in 0..3u8,
        choices in prop::collection::vec(any::<u8>(), 8),
        order in Just((0..8usize).collect::<Vec<_>>()).prop_shuffle(),
    ) {
        let records = records(kind, &choices);
        let expected = merged(records.iter());
        let [left, right] = [&order[..5], &order[3..]].map(|part| merged(part.iter().map(|i| &records[*i])));
        prop_assert_eq!(encode(&merged([right, left].iter())), encode(&expected));
        prop_assert_eq!(expected.clone().without_deletes().and_then(|r| r.item().unwrap()), expected.item()?);
    }
}

#[test]
fn replacing_a_set_removes_its_older_elements() {
    let edit = |edit, time| Record::Cells(Cells::update(&key(), &[edit], version(time)));
    let name = || "a".to_owned();
    let writes = [
        edit(Edit::Add(name(), set(&["old"])), 1),
        edit(Edit::Set(name(), set(&["x", "y"])), 2),
        edit(Edit::Delete(name(), set(&["x"])), 3),
        edit(Edit::Add(name(), set(&["z"])), 4),
    ];
    assert_eq!(merged(writes.iter().rev()).item().unwrap().unwrap()["a"], set(&["y", "z"]));
}

/// Existing stores contain these bytes, so a change of the format needs a migration.
#[test]
fn the_stored_format_stays() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let table = Table { id: 7, n: 3, ..Table::default() };
    let key = Key::new(&table, b"user", b"1");
    let mut stored = vec![hex(&key.0), format!("{:x}", key.hash_with(b"record"))];
    stored.extend((0..3).map(|kind| hex(&encode(&merged(records(kind, &[4, 9]).iter())))));
    assert_eq!(
        stored,
        [
            "0399000000072300047573657231",
            "c424c93a74ac183b",
            "000000040161000101010300013101620103000178020101000162010300017902010100016b0002010103000131",
            "01020001010202010006010176000131020106010176000132",
            "02030102010106010176000132"
        ]
    );
}

#[test]
fn the_packed_form_does_not_change() {
    let item = [("a".to_owned(), set(&["x", "y"]))].into();
    let record = Record::Cells(Cells::put(&item, version(2)).packed(true));
    let stored = b"\x03\x02\x01\x01\x01a\0\x02\x03\0\x01x\x02\x01\x01\0\x03\0\x01y\x02\x01\x01\0";
    assert_eq!(encode(&record), &stored[..]);
    assert_eq!(crate::model::decode::<Record>(stored).unwrap(), record);
}

#[test]
fn the_engine_on_disk_behaves_like_the_simulated_one() {
    let dir = tempfile::tempdir().unwrap();
    let value = |byte: u8| Some(Bytes::from(vec![byte; usize::from(byte) * 600]));
    let write = |engine: &dyn Engine| {
        engine.commit(&(1..=5).map(|byte| (vec![byte], value(byte))).collect()).unwrap();
        engine.commit(&[(vec![3], None), (vec![4], value(1))].into()).unwrap();
    };
    let read = |engine: &dyn Engine| {
        let mut seen = vec![(0, engine.get(&[3]).unwrap().map_or(0, |value| value.len()))];
        for (from, to, reverse) in [(2, 5, false), (1, 9, true), (4, 2, false)] {
            let mut visit = |key: &[u8], value: &[u8]| {
                seen.push((key[0], value.len()));
                Ok(!reverse || key[0] > 2)
            };
            engine.scan(&[from], &[to], reverse, &mut visit).unwrap();
        }
        seen
    };
    let simulated = Disk::default();
    write(&simulated);
    write(&Fjall::open(dir.path()).unwrap());
    assert_eq!(read(&Fjall::open(dir.path()).unwrap()), read(&simulated));
    assert_eq!(read(&simulated).len(), 6);
}
