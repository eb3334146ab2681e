//! The relations and rows that a record touches, for partial restores and for undoing a transaction.

use crate::effect::{self, Effect, FILE_TRUNCATE, Relation, relation};
use crate::event::{self, Cursor, FLAG, Kind, Raw};

/// What a record does to rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowChange {
    /// It inserts so many.
    Insert(u16),
    /// It updates one.
    Update,
    /// It deletes one.
    Delete,
}

/// All that a record touches.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Footprint {
    /// The relations of which its replay would create a file, of any fork.
    pub files: Vec<Relation>,
    /// Its change of rows, which are in the first of those.
    pub rows: Option<RowChange>,
    /// The blocks that it names.
    pub blocks: Vec<u32>,
    /// Whether it begins a new file.
    pub creates: bool,
    /// The files that this commit removes.
    pub drops: Vec<Relation>,
    /// The relations that it locks exclusively: the OIDs of the database and of the relation.
    pub locks: Vec<(u32, u32)>,
    /// The next transaction ID, if it ends a checkpoint.
    pub next_xid: Option<u32>,
    /// Whether its replay may use files that it does not name.
    pub is_opaque: bool,
}

const STANDBY_LOCK: Kind = (8, 0x00);
const HEAP2: u8 = 9;
const MULTI_INSERT: u8 = 0x50;
const HEAP_INSERT: Kind = (10, 0x00);
const HEAP_UPDATE: Kind = (10, 0x20);
const HEAP_HOT_UPDATE: Kind = (10, 0x40);

/// Whether [`decode`] needs the whole record, because its count of rows stands at the end.
pub(crate) fn is_multi_insert(header: &[u8]) -> bool {
    event::kind(header).is_some_and(|(manager, it)| (manager, it & !FLAG) == (HEAP2, MULTI_INSERT))
}

pub(crate) fn decode(raw: &Raw<'_>) -> Footprint {
    let mut footprint = Footprint::default();
    footprint.is_opaque = read(raw, &mut footprint).is_none();
    for effect in effect::decode(raw) {
        match effect {
            Effect::Checkpoint(next) => footprint.next_xid = Some(next as u32),
            Effect::DatabaseCopy | Effect::Unknown => footprint.is_opaque = true,
            _ => {}
        }
    }
    footprint
}

fn read(raw: &Raw<'_>, it: &mut Footprint) -> Option<()> {
    let mut data = effect::pages(raw, |relation, page| {
        it.files.push(relation);
        it.blocks.push(page.block);
    })?;
    match event::kind(raw.bytes)? {
        event::FILE_CREATE => {
            it.files.push(relation(&mut data)?);
            it.creates = true;
        }
        FILE_TRUNCATE => it.files.push(relation(data.skip(4)?)?),
        HEAP_INSERT => it.rows = Some(RowChange::Insert(1)),
        HEAP_UPDATE | HEAP_HOT_UPDATE => it.rows = Some(RowChange::Update),
        event::HEAP_DELETE => it.rows = Some(RowChange::Delete),
        event::COMMIT | event::COMMIT_PREPARED if raw.bytes.get(16)? & FLAG != 0 => {
            it.drops = drops(&mut data)?;
        }
        // A checkpoint's list of all locks may be longer than what the reader has kept.
        STANDBY_LOCK if data.u32()? == 1 => it.locks.push((data.skip(4)?.u32()?, data.u32()?)),
        _ if is_multi_insert(raw.bytes) => {
            it.rows = Some(RowChange::Insert(u16::from_ne_bytes(data.skip(2)?.take()?)));
        }
        _ => {}
    }
    Some(())
}

/// In the order of `ParseCommitRecord`.
fn drops(data: &mut Cursor<'_>) -> Option<Vec<Relation>> {
    let parts = data.skip(8)?.u32()?;
    let has = |bit: u32| parts & (1 << bit) != 0;
    if !has(2) {
        return Some(Vec::new());
    }
    data.skip(if has(0) { 8 } else { 0 })?;
    if has(1) {
        let subtransactions = data.u32()? as usize;
        data.skip(subtransactions.checked_mul(4)?)?;
    }
    (0..data.u32()?).map(|_| relation(data)).collect()
}
