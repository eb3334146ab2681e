//! The quorum tables in a backup: a list of definitions, and a file of items for each table.
//!
//! The files lie beside PostgreSQL's, and the backup's record names them. So they are encrypted and
//! expire like those, also under releases that do not know them. Calls block.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};

use quorate_core::NodeId;
use quorate_core::backup::{BackupId, BackupRecord, Object};
use quorate_core::because::list;
use quorate_core::tables::{DefaultKind, Restore, Table};
use quorate_dynamodb::{Item, parse_row, row_json};
use serde::{Deserialize, Serialize};

use crate::codec::{Packer, Unpacker};
use crate::listing::{json, plain_name, to_json};
use crate::{Error, Store};

/// The file with the [`Contents`].
const CONTENTS: &str = "tables.json.zst";
/// A file that marks a backup with omissions, for readers without the secret key.
pub const INCOMPLETE: &str = "tables-incomplete.txt";
/// Longest line, and longest list of definitions: 16 siblings that consist of escapes fit.
const TEXT_BYTES_MAX: u64 = 64 << 20;
/// Bytes of lines after which a page of rows is full.
const PAGE_BYTES: usize = 256 << 10;

/// An item's values, the newest first. Only a `keep-all` table has more than one.
pub type Row = Vec<Item>;

/// The quorum tables of a backup.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Contents {
    /// Whether the nodes listened for applications.
    pub serving: bool,
    /// The kind of tables without tags.
    pub default_kind: DefaultKind,
    /// The tables whose items the backup has.
    pub tables: BTreeMap<String, Saved>,
    /// The cluster's other tables, each with the reason.
    pub omitted: BTreeMap<String, String>,
}

/// A table in a backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Saved {
    /// The definition.
    pub table: Table,
    /// The number of lines in the table's file.
    pub items: u64,
}

impl Contents {
    /// Reads the list of a complete backup. `None` if the backup has no quorum tables.
    ///
    /// # Errors
    /// [`Error::Store`], [`Error::Damaged`].
    pub fn read(store: &dyn Store, backup: BackupId) -> Result<Option<Self>, Error> {
        let record: BackupRecord = json(store, &plain_name(&Object::Record(backup)))?;
        if !record.files.contains_key(CONTENTS) {
            return Ok(None);
        }
        let content = Unpacker::new(store, &object(backup, CONTENTS))?;
        let (place, mut text) = (content.place.clone(), Vec::new());
        content
            .take(TEXT_BYTES_MAX)
            .read_to_end(&mut text)
            .map_err(|e| Error::reading(&place, e))?;
        serde_json::from_slice(&text).map_err(|e| Error::Damaged { place, reason: e.to_string() })
    }

    /// Stores the list, and returns the new files with their bytes in the archive.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn write(
        &self,
        store: &dyn Store,
        backup: BackupId,
    ) -> Result<BTreeMap<String, u64>, Error> {
        let mut packer = Packer::new(store, &object(backup, CONTENTS))?;
        packer.write(&to_json(self))?;
        let mut files = BTreeMap::from([(CONTENTS.to_owned(), packer.finish()?)]);
        if !self.omitted.is_empty() {
            let text = format!("This backup lacks some quorum tables. {CONTENTS} names them.\n");
            store.create(&object(backup, INCOMPLETE), text.as_bytes())?;
            files.insert(INCOMPLETE.to_owned(), text.len() as u64);
        }
        Ok(files)
    }

    /// Names the tables that the backup lacks, and the first one's reason.
    pub fn omissions(&self) -> Option<String> {
        let (first, why) = self.omitted.first_key_value()?;
        Some(match self.omitted.len() {
            1 => format!("the quorum table {first} ({why})"),
            _ => format!("the quorum tables {} ({first}: {why})", list(self.omitted.keys())),
        })
    }

    /// Reads every item as a restore does, and returns their number. `progress` receives each
    /// table's name.
    ///
    /// # Errors
    /// As for [`Reader::page`].
    pub fn verify(
        &self,
        store: &dyn Store,
        backup: BackupId,
        progress: impl Fn(&str),
    ) -> Result<u64, Error> {
        for (name, saved) in &self.tables {
            progress(name);
            let mut reader = Reader::open(store, backup, saved.table.id, saved.items)?;
            while !reader.page()?.is_empty() {}
        }
        Ok(self.tables.values().map(|saved| saved.items).sum())
    }
}

impl Saved {
    /// The definition of a new table that `node` fills from this one.
    pub fn to_restore(
        &self,
        (archive, key_file): (String, Option<String>),
        backup: BackupId,
        node: NodeId,
    ) -> Table {
        let (mut table, items) = (self.table.clone(), self.items);
        let restore =
            Restore { archive, key_file, backup, table: table.id, items, node, problem: None };
        table.indexes.values_mut().for_each(|index| index.backfilling = false);
        Table { restore: Some(Box::new(restore)), ..table }
    }
}

/// Writes a table's file. Dropping it unfinished stores nothing.
pub struct Writer(Packer);

impl Writer {
    /// Begins a file of about `bytes`.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn new(store: &dyn Store, backup: BackupId, table: u32, bytes: u64) -> Result<Self, Error> {
        Packer::of(store, &object(backup, &file(table)), bytes).map(Self)
    }

    /// Adds rows, and returns their bytes before compression.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn write(&mut self, rows: &[Row]) -> Result<u64, Error> {
        let lines: String = rows.iter().map(|row| row_json(row).to_string() + "\n").collect();
        self.0.write(lines.as_bytes()).map(|()| lines.len() as u64)
    }

    /// Makes the file durable, and returns its bytes in the archive.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn finish(self) -> Result<u64, Error> {
        self.0.finish()
    }
}

/// Reads a table's file.
pub struct Reader {
    lines: BufReader<Unpacker>,
    read: u64,
    expected: u64,
}

impl Reader {
    /// Opens the file of a table with this id and number of items.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn open(
        store: &dyn Store,
        backup: BackupId,
        table: u32,
        items: u64,
    ) -> Result<Self, Error> {
        let lines = BufReader::new(Unpacker::new(store, &object(backup, &file(table)))?);
        Ok(Self { lines, read: 0, expected: items })
    }

    /// The next rows. Only the empty page at the end proves that the earlier ones were intact.
    ///
    /// # Errors
    /// [`Error::Store`], [`Error::Damaged`].
    pub fn page(&mut self) -> Result<Vec<Row>, Error> {
        let (mut rows, mut bytes, mut line) = (Vec::new(), 0, Vec::new());
        while bytes < PAGE_BYTES {
            line.clear();
            let length = (&mut self.lines).take(TEXT_BYTES_MAX).read_until(b'\n', &mut line);
            let file = self.lines.get_ref();
            match length.map_err(|error| Error::reading(&file.place, error))? {
                0 if self.read == self.expected => break,
                0 => {
                    return Err(file.damaged(format!(
                        "it has {} items instead of {}",
                        self.read, self.expected
                    )));
                }
                length => bytes += length,
            }
            self.read += 1;
            rows.push(
                parse_row(&line)
                    .map_err(|_| file.damaged(format!("line {} is no item", self.read)))?,
            );
        }
        Ok(rows)
    }
}

/// The name of a table's file within its backup.
pub fn file(table: u32) -> String {
    format!("table-{table}.jsonl.zst")
}

fn object(backup: BackupId, file: &str) -> String {
    plain_name(&Object::Part { backup, file: file.to_owned() })
}
