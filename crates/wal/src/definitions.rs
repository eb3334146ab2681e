//! Finds the definitions that a commit has changed, in the list of cached ones that other sessions
//! must drop (`sinval.h`).
//!
//! The list has the OIDs of relations. For rows of other catalogs it has a hash of their key, which
//! can be inverted if that key is an OID.
//!
//! Commits that change only temporary tables do not count, because some applications have hundreds a
//! second. Such a table is one that was created without a logged file.

use std::collections::BTreeSet;

use quorate_core::Lsn;

use crate::Format;
use crate::limits::{CHANGED_OBJECTS_MAX, FILE_MARKS, TEMPORARY_MAX};
use crate::reader::field;

/// A commit that has changed definitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefinitionChange {
    /// The end of its record.
    pub end: Lsn,
    /// Its transaction.
    pub xid: u32,
    /// The OID of its database; 0 if that is unknown.
    pub database: u32,
    /// Relations, functions and types, and 0 for all operators, casts and event triggers. Empty if they
    /// are unknown, or too many.
    pub objects: Vec<u32>,
}

/// What a record says about the system catalogs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CatalogEvent {
    /// A relation that is not temporary gets a file. The number of its first one is its OID.
    File(u32),
    Commit {
        invalidations: Vec<Invalidation>,
        /// It has dropped a logged file, or was prepared.
        is_permanent: bool,
    },
    /// A commit whose list cannot be read.
    Unreadable,
}

/// A `SharedInvalidationMessage`: its kind, its database, and an OID or a hash.
pub(crate) type Invalidation = [u8; 16];

/// The kind of a relation's invalidation. Positive kinds are caches, which [`Format`] lists.
const RELATION: i8 = -2;

/// PostgreSQL's `FirstNormalObjectId`.
const FIRST_USER_OID: u32 = 16_384;
/// The number of the column `ctid`, whose row comes and goes with its table.
const CTID: i32 = -1;

/// Tells temporary tables from others. In doubt, a table is not temporary.
#[derive(Debug)]
pub(crate) struct Definitions {
    /// A bit for the number of each logged file, modulo [`FILE_MARKS`].
    files: Vec<u8>,
    temporary: BTreeSet<(u32, u32)>,
}

/// The invalidations of one commit.
#[derive(Default)]
struct Listed {
    database: u32,
    relations: BTreeSet<u32>,
    /// Tables and sequences that were created or dropped, among numbers without a meaning.
    whole: BTreeSet<u32>,
    /// Indexes and sequences, which have no row type.
    typeless: BTreeSet<u32>,
    types: BTreeSet<u32>,
    code: BTreeSet<u32>,
    lacks_file: bool,
}

impl Definitions {
    pub(crate) fn new() -> Self {
        Self { files: vec![0; FILE_MARKS / 8], temporary: BTreeSet::new() }
    }

    /// The database and the objects of a [`DefinitionChange`], if the event is one.
    pub(crate) fn after(
        &mut self,
        event: &CatalogEvent,
        format: &Format,
    ) -> Option<(u32, Vec<u32>)> {
        let (listed, is_permanent) = match event {
            CatalogEvent::File(number) => {
                let (byte, bit) = mark(*number);
                self.files[byte] |= bit;
                return None;
            }
            CatalogEvent::Unreadable => return Some((0, Vec::new())),
            CatalogEvent::Commit { invalidations, is_permanent } => {
                (Listed::of(invalidations, format), *is_permanent)
            }
        };
        let keys = listed.relations.iter().map(|oid| (listed.database, *oid));
        if !is_permanent && self.is_temporary(&listed) {
            if self.temporary.len() > TEMPORARY_MAX {
                self.temporary.clear();
            }
            self.temporary.extend(keys);
            return None;
        }
        for key in keys {
            self.temporary.remove(&key);
        }
        let Listed { database, relations, types, code, .. } = listed;
        let objects: Vec<u32> = [relations, types, code].into_iter().flatten().collect();
        match objects.len() {
            0 => None,
            1..=CHANGED_OBJECTS_MAX => Some((database, objects)),
            _ => Some((database, Vec::new())),
        }
    }

    fn is_temporary(&self, listed: &Listed) -> bool {
        let is_temporary = |oid: &u32| {
            let (byte, bit) = mark(*oid);
            let is_known = self.temporary.contains(&(listed.database, *oid));
            self.files[byte] & bit == 0 && (is_known || listed.whole.contains(oid))
        };
        listed.has_only_row_types()
            && listed.code.is_empty()
            && !listed.lacks_file
            && listed.relations.iter().all(is_temporary)
    }
}

impl Listed {
    fn of(invalidations: &[Invalidation], format: &Format) -> Self {
        let mut listed = Self::default();
        let mut indexes = BTreeSet::new();
        let caches = &format.caches;
        for message in invalidations {
            let [database, value] =
                [4, 8].map(|at| field(message, at).map_or(0, u32::from_ne_bytes));
            let kind = message[0].cast_signed();
            let (set, oid) = match kind {
                RELATION if value >= FIRST_USER_OID => (&mut listed.relations, value),
                _ if kind == caches.column => {
                    let first_key = value ^ hash(CTID.cast_unsigned()).rotate_left(8);
                    (&mut listed.whole, unhash(first_key))
                }
                _ if kind == caches.index => (&mut indexes, unhash(value)),
                _ if kind == caches.sequence => {
                    listed.typeless.insert(unhash(value));
                    continue;
                }
                _ if kind == caches.data_type => (&mut listed.types, unhash(value)),
                _ if kind == caches.function => (&mut listed.code, unhash(value)),
                _ if caches.unnamed_code.contains(&kind) => (&mut listed.code, 0),
                _ => {
                    listed.lacks_file |= caches.without_file.contains(&kind);
                    continue;
                }
            };
            set.insert(oid);
            listed.database = listed.database.max(database);
        }
        // A new index comes and goes as a whole, and its table is listed, too.
        listed.whole.extend(&indexes);
        listed.typeless.extend(indexes);
        listed
    }

    /// Whether all types belong to tables that came or went. A table gets its OID right before its array
    /// type and its row type. A TOAST table has neither, and its index follows it.
    fn has_only_row_types(&self) -> bool {
        let all = Vec::from_iter(self.relations.union(&self.types));
        let is_table = |oid| self.whole.contains(oid) && !self.typeless.contains(oid);
        let is_type = |oid| self.types.contains(oid);
        let with_types =
            all.windows(3).filter(|it| is_table(it[0]) && is_type(it[1]) && is_type(it[2]));
        2 * with_types.count() == self.types.len()
    }
}

fn mark(file: u32) -> (usize, u8) {
    let bit = file as usize % FILE_MARKS;
    (bit / 8, 1 << (bit % 8))
}

/// The finalizer of MurmurHash3, with which `catcache.c` hashes numbers.
fn hash(key: u32) -> u32 {
    let first = (key ^ key >> 16).wrapping_mul(0x85eb_ca6b);
    let second = (first ^ first >> 13).wrapping_mul(0xc2b2_ae35);
    second ^ second >> 16
}

fn unhash(hash: u32) -> u32 {
    let mixed = (hash ^ hash >> 16).wrapping_mul(0x7ed1_b41d);
    let mixed = (mixed ^ mixed >> 13 ^ mixed >> 26).wrapping_mul(0xa5cb_9243);
    mixed ^ mixed >> 16
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: u32 = 20_000;
    const CACHES: crate::format::Caches = Format::ALL[0].caches;
    const COLUMN: i8 = CACHES.column;
    const INDEX: i8 = CACHES.index;
    const SEQUENCE: i8 = CACHES.sequence;
    const TYPE: i8 = CACHES.data_type;

    fn commit(list: &[(i8, u32)]) -> CatalogEvent {
        let message = |(kind, value): &(i8, u32)| {
            let parts =
                [[kind.cast_unsigned(); 4], 5u32.to_ne_bytes(), value.to_ne_bytes(), [0; 4]];
            parts.concat().try_into().unwrap()
        };
        let invalidations = list.iter().map(message).collect();
        CatalogEvent::Commit { invalidations, is_permanent: false }
    }

    #[test]
    fn a_function_is_found_by_its_hash_in_each_version() {
        for (kind, major) in [(45, 15), (47, 18), (47, 19)] {
            let found =
                Definitions::new().after(&commit(&[(kind, hash(70_001))]), Format::of(major));
            assert_eq!(found, Some((5, vec![70_001])));
        }
    }

    #[test]
    fn a_type_beside_a_temporary_table_is_a_change() {
        let whole = |oid| [(RELATION, oid), (COLUMN, hash(oid) ^ hash(u32::MAX).rotate_left(8))];
        let [toast, index, sequence] = [TABLE + 5, TABLE + 6, TABLE + 20];
        let temporary = [
            whole(TABLE),
            [(TYPE, hash(TABLE + 1)), (TYPE, hash(TABLE + 4))],
            whole(toast),
            [(RELATION, index), (INDEX, hash(index))],
            whole(sequence),
            [(SEQUENCE, hash(sequence)); 2],
        ];
        let counts = |types: &[u32]| {
            let mut list = temporary.concat();
            list.extend(types.iter().map(|oid| (TYPE, hash(*oid))));
            Definitions::new().after(&commit(&list), Format::of(15)).is_some()
        };
        assert!(!counts(&[]));
        for types in [&[TABLE - 9][..], &[index + 1, index + 2], &[sequence + 1, sequence + 2]] {
            assert!(counts(types), "{types:?}");
        }
    }

    #[test]
    fn only_a_table_that_began_without_a_file_is_temporary() {
        let ctid = hash(TABLE) ^ hash(u32::MAX).rotate_left(8);
        let create = commit(&[(RELATION, TABLE), (COLUMN, ctid)]);
        let alter = commit(&[(RELATION, TABLE)]);
        let partition = commit(&[(RELATION, TABLE), (COLUMN, ctid), (43, 1)]);
        let mut definitions = Definitions::new();
        let mut counts = |event| definitions.after(event, Format::of(15)).is_some();
        let file = CatalogEvent::File(TABLE);
        let events = [&alter, &create, &alter, &partition, &alter, &file, &create];
        assert_eq!(events.map(&mut counts), [true, false, false, true, true, false, true]);
    }
}
