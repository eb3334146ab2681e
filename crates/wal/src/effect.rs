//! What a record does to the files of a data directory.

use crate::event::{self, Cursor, Kind, PageReference, Raw};
use crate::reader::RECORD_HEADER;

/// The tablespace, database and file number that name a relation's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Relation(pub u32, pub u32, pub u32);

/// One effect of a record. Only a relation's main fork counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// It names a page.
    Page {
        /// The page's relation.
        relation: Relation,
        /// Its number.
        block: u32,
        /// Whether replay ignores what the page held before.
        rebuilds: bool,
    },
    /// It creates a relation's file.
    Create(Relation),
    /// It shortens a relation to so many pages.
    Truncate(Relation, u32),
    /// It ends a checkpoint, which has this next transaction ID.
    Checkpoint(u64),
    /// It creates or removes a database's directory.
    Database,
    /// It copies a database's files, without WAL for their pages.
    DatabaseCopy,
    /// It creates or removes a tablespace.
    Tablespace,
    /// It is an extension's own, or cannot be decoded.
    Unknown,
}

/// More than a record's header with the longest list of its parts.
pub(crate) const PARTS_BYTES_MAX: usize = 1024;

const CHECKPOINT: Kind = (0, 0x10);
pub(crate) const FILE_TRUNCATE: Kind = (2, 0x20);
const DATABASE_COPY: Kind = (4, 0x00);
/// `RM_MAX_BUILTIN_ID`.
const LAST_MANAGER: u8 = 21;

pub(crate) fn decode(raw: &Raw<'_>) -> Vec<Effect> {
    let mut effects = Vec::new();
    if read(raw, &mut effects).is_none() {
        effects.push(Effect::Unknown);
    }
    effects
}

fn read(raw: &Raw<'_>, effects: &mut Vec<Effect>) -> Option<()> {
    const OF_MAIN_FORK: u32 = 1;
    let mut data = pages(raw, |relation, &PageReference { block, rebuilds, is_main, .. }| {
        effects.extend(is_main.then_some(Effect::Page { relation, block, rebuilds }));
    })?;
    let effect = match event::kind(raw.bytes)? {
        event::SHUTDOWN | CHECKPOINT => {
            let next_xid = data.skip(raw.format?.checkpoint_next_xid)?.take()?;
            Some(Effect::Checkpoint(u64::from_ne_bytes(next_xid)))
        }
        event::FILE_CREATE => {
            let (relation, fork) = (relation(&mut data)?, data.u32()?);
            (fork == 0).then_some(Effect::Create(relation))
        }
        FILE_TRUNCATE => {
            let (blocks, relation, flags) = (data.u32()?, relation(&mut data)?, data.u32()?);
            (flags & OF_MAIN_FORK != 0).then_some(Effect::Truncate(relation, blocks))
        }
        DATABASE_COPY => Some(Effect::DatabaseCopy),
        (manager, _) if manager == DATABASE_COPY.0 => Some(Effect::Database),
        (manager, _) if manager == event::TABLESPACE_CREATE.0 => Some(Effect::Tablespace),
        (manager, _) => (manager > LAST_MANAGER).then_some(Effect::Unknown),
    };
    effects.extend(effect);
    Some(())
}

/// Gives each of the record's pages to `see`, and returns the data of its operation.
pub(crate) fn pages<'a>(
    raw: &Raw<'a>,
    mut see: impl FnMut(Relation, &PageReference),
) -> Option<Cursor<'a>> {
    let mut list = Cursor { bytes: raw.bytes, at: RECORD_HEADER };
    let (mut payload, mut main, mut last) = (0, 0, None);
    // A record without data of its own has no mark at the end of the list.
    while list.at as u64 + payload + main < raw.length {
        match list.u8()? {
            255 => main = list.u8()?.into(),
            254 => main = list.u32()?.into(),
            253 => drop(list.skip(2)?),
            252 => drop(list.skip(4)?),
            _ => {
                let page = list.page()?;
                last = page.relation.or(last);
                payload += page.payload;
                see(last?, &page);
            }
        }
    }
    let at = list.at as u64 + payload;
    (at + main == raw.length).then_some(Cursor { bytes: raw.bytes, at: at as usize })
}

pub(crate) fn relation(data: &mut Cursor<'_>) -> Option<Relation> {
    Some(Relation(data.u32()?, data.u32()?, data.u32()?))
}
