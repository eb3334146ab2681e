//! Finds a transaction's rows as the difference between two states of a restored standby.
//!
//! The states differ by one commit record, so the pages are the same, and a `ctid` names the same version
//! in both. Versions that vanish are the old rows, and those that appear are the new ones. Other running
//! transactions are invisible in both.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::ops::RangeInclusive;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use quorate_backup::TableFiles;
use quorate_sql::{Server, Session};
use quorate_wal::{Committed, Rows};

use crate::table::{Table, join};
use crate::{Error, catalogs};

/// The old and new rows of some transactions, in files.
#[derive(Debug)]
pub struct Difference {
    /// Closed to all other users.
    dir: PathBuf,
    /// The database of all of them.
    database: Option<String>,
    /// By OID.
    pub(crate) tables: BTreeMap<u32, Table>,
    /// The transactions, in the order of their commits.
    pub(crate) ids: Vec<u32>,
    /// The tables and queries of the transaction whose first state has been read.
    begun: Vec<(u32, String)>,
    /// Queries of the catalogs that it has written to, with their values in that state.
    fingerprints: Vec<(String, String)>,
}

impl Difference {
    /// Its files go into this directory.
    pub fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            database: None,
            tables: BTreeMap::new(),
            ids: Vec::new(),
            begun: Vec::new(),
            fingerprints: Vec::new(),
        }
    }

    /// The transactions' database.
    pub fn database(&self) -> &str {
        self.database.as_deref().unwrap_or_default()
    }

    /// A table's lines for `COPY`: the transaction's place in `ids`, whether the row is old, and its image.
    pub(crate) fn file(&self, oid: u32) -> PathBuf {
        self.dir.join(format!("{oid}.rows"))
    }

    /// Why the WAL alone shows that a transaction cannot be undone.
    pub fn obstacle(commit: &Committed) -> Option<String> {
        let (id, changed) = (commit.id, &commit.changed);
        if !changed.created.is_empty() || !changed.dropped.is_empty() {
            Some(format!(
                "transaction {id} has created, dropped, truncated or rewritten a relation"
            ))
        } else if changed.is_opaque {
            Some(format!("transaction {id} has changed files in a way that Quorate cannot follow"))
        } else {
            changed.rows.is_empty().then(|| format!("transaction {id} has changed no logged table"))
        }
    }

    /// Reads the state before a commit. `listed` has the restored server's tables.
    ///
    /// # Errors
    /// [`Error::Refused`] if the transaction has changed anything else than the rows of those.
    pub async fn before(
        &mut self,
        past: &Server,
        commit: &Committed,
        listed: &[TableFiles],
    ) -> Result<(), Error> {
        let id = commit.id;
        let (mut changed, mut others) = (Vec::new(), Vec::new());
        for (file, rows) in &commit.changed.rows {
            let Some(table) = listed.iter().find(|it| it.relations().any(|own| own == *file))
            else {
                others.push((*file, rows));
                continue;
            };
            if *self.database.get_or_insert_with(|| table.database.clone()) != table.database {
                return Err(Error::refused("the transactions are in several databases"));
            }
            // The rows of a TOAST table are values of the table's own.
            changed.extend((table.heap() == Some(*file)).then_some((table.oid, rows)));
        }
        if changed.is_empty() {
            let why = format!("transaction {id} has changed no logged table of a user");
            return Err(Error::refused(why));
        }
        let db = past.database(self.database()).open().await?;
        for (file, rows) in others {
            let query =
                catalogs::fingerprint(&db, file, rows).await?.ok_or_else(|| beyond_rows(id))?;
            let value = db.value(&query, &[]).await?;
            self.fingerprints.push((query, value));
        }
        for (oid, rows) in changed {
            let query = versions(self.describe(&db, oid).await?, rows, &commit.xids);
            let path = self.dir.join(format!("{oid}.before"));
            let mut file = create(&path, false)?;
            let write = |line: &[u8]| file.write_all(line).map_err(Error::file(&path));
            read(&db, &self.tables[&oid], &query, write).await?;
            file.flush().map_err(Error::file(&path))?;
            self.begun.push((oid, query));
        }
        self.ids.push(id);
        Ok(())
    }

    /// Reads the state after that commit, and keeps what differs.
    ///
    /// # Errors
    /// As [`Self::before`].
    pub async fn after(&mut self, past: &Server) -> Result<(), Error> {
        let db = past.database(self.database()).open().await?;
        for (query, before) in std::mem::take(&mut self.fingerprints) {
            if db.value::<String>(&query, &[]).await? != before {
                return Err(beyond_rows(self.ids.last().copied().unwrap_or_default()));
            }
        }
        for (oid, query) in std::mem::take(&mut self.begun) {
            let (before, path) = (self.dir.join(format!("{oid}.before")), self.file(oid));
            let before = BufReader::new(File::open(&before).map_err(Error::file(&before))?);
            let merge = Merge::new(before, create(&path, true)?, self.ids.len());
            let mut merge = merge.map_err(Error::file(&path))?;
            let take = |line: &[u8]| merge.take(line).map_err(Error::file(&path));
            read(&db, &self.tables[&oid], &query, take).await?;
            merge.finish().map_err(Error::file(&path))?;
        }
        Ok(())
    }

    async fn describe(&mut self, db: &Session, oid: u32) -> Result<&Table, Error> {
        let table = Table::of(db, oid).await?;
        let table = table.ok_or_else(|| Error::refused(format!("no table has the OID {oid}")))?;
        if self.tables.insert(oid, table.clone()).is_some_and(|it| it.columns != table.columns) {
            let why =
                format!("the columns of {} have changed between the transactions", table.name);
            return Err(Error::refused(why));
        }
        Ok(&self.tables[&oid])
    }
}

fn beyond_rows(id: u32) -> Error {
    Error::refused(format!(
        "transaction {id} has changed a definition, a large object or an extension's table"
    ))
}

/// The table `r` with the `first` and the `last` `ctid` of each range of blocks.
pub(crate) fn ranges(rows: &Rows) -> String {
    let range = |blocks: RangeInclusive<u32>| {
        format!("('({},0)'::tid, '({},65535)'::tid)", blocks.start(), blocks.end())
    };
    format!("(VALUES {}) AS r (first, last)", join(rows.blocks().into_iter().map(range), ", "))
}

/// The `COPY` of all versions that the commit may hide or show, in the order of their places.
fn versions(table: &Table, rows: &Rows, xids: &[u32]) -> String {
    format!(
        "COPY (SELECT v.* FROM {}, LATERAL (
             SELECT t.ctid AS place, {} FROM ONLY {} t WHERE t.ctid >= r.first AND t.ctid <= r.last
                 AND (t.xmax <> '0' OR t.xmin = ANY ('{{{}}}'::xid[])) OFFSET 0) v
         ORDER BY v.place) TO STDOUT",
        ranges(rows),
        table.image(),
        table.name,
        join(xids.iter().map(u32::to_string), ",")
    )
}

/// A standby can have no function that confines a table's code, so that code gets its owner's login.
async fn read(
    db: &Session,
    table: &Table,
    query: &str,
    take: impl FnMut(&[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let Table { name, owner, login, .. } = table;
    let unread = |error| {
        Error::refused(format!(
            "an index or statistics of {name} call users' functions, so only {owner} may read it: {error}"
        ))
    };
    let own = match table.has_code_in_reads {
        true => Some(Box::pin(db.server.role(login).open()).await.map_err(unread)?),
        false => None,
    };
    let db = own.as_ref().unwrap_or(db);
    db.batch("SET enable_seqscan = off; SET constraint_exclusion = off").await?;
    db.copy_out(query, take).await
}

fn create(path: &Path, appends: bool) -> Result<BufWriter<File>, Error> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).append(appends).truncate(!appends).mode(0o600);
    options.open(path).map(BufWriter::new).map_err(Error::file(path))
}

/// Writes the lines that only one of two sorted inputs has.
struct Merge<R, W> {
    before: R,
    /// The next line of `before`. Empty at its end.
    next: Vec<u8>,
    out: W,
    step: usize,
}

impl<R: BufRead, W: Write> Merge<R, W> {
    fn new(mut before: R, out: W, step: usize) -> io::Result<Self> {
        let mut next = Vec::new();
        before.read_until(b'\n', &mut next)?;
        Ok(Self { before, next, out, step })
    }

    /// Takes a line of the second state.
    fn take(&mut self, line: &[u8]) -> io::Result<()> {
        let (place, image) = split(line)?;
        while !self.next.is_empty() && split(&self.next)?.0 < place {
            self.pass(true)?;
        }
        if !self.next.is_empty() && split(&self.next)?.0 == place {
            return self.pass(false);
        }
        write!(self.out, "{}\tf\t", self.step)?;
        self.out.write_all(image)
    }

    fn finish(mut self) -> io::Result<()> {
        while !self.next.is_empty() {
            self.pass(true)?;
        }
        self.out.flush()
    }

    fn pass(&mut self, has_vanished: bool) -> io::Result<()> {
        if has_vanished {
            write!(self.out, "{}\tt\t", self.step)?;
            self.out.write_all(split(&self.next)?.1)?;
        }
        self.next.clear();
        self.before.read_until(b'\n', &mut self.next).map(drop)
    }
}

/// The block and the item of a line such as `(3,14)<tab>{…}`, and its image.
fn split(line: &[u8]) -> io::Result<((u32, u16), &[u8])> {
    let parse = || {
        let tab = line.iter().position(|byte| *byte == b'\t')?;
        let place = str::from_utf8(&line[..tab]).ok()?.strip_prefix('(')?.strip_suffix(')')?;
        let (block, item) = place.split_once(',')?;
        Some(((block.parse().ok()?, item.parse().ok()?), &line[tab + 1..]))
    };
    parse().ok_or_else(|| io::ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_versions_that_vanish_or_appear_are_kept() {
        let mut out = Vec::new();
        let before = "(0,1)\ta\n(0,2)\tb\n(9,1)\tc\n(10,1)\td\n";
        let mut merge = Merge::new(before.as_bytes(), &mut out, 7).unwrap();
        for line in ["(0,2)\tb\n", "(0,10)\te\n", "(9,1)\tc\n"] {
            merge.take(line.as_bytes()).unwrap();
        }
        merge.finish().unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "7\tt\ta\n7\tf\te\n7\tt\td\n");
    }
}
