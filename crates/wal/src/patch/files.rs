//! Rules 4 and 5: which files to remove, resize, fetch or compare.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{Doubt, Mentions, PAGE_BYTES, is_prepared_after};
use crate::limits::SPAN_BYTES;
use crate::page::{Fork, RelationFile, database};
use crate::{ControlFile, Relation};

/// Directories whose content belongs to one running server. A base backup leaves it out, too.
const EMPTIED: [&str; 8] = [
    "pg_dynshmem",
    "pg_notify",
    "pg_replslot",
    "pg_serial",
    "pg_snapshots",
    "pg_stat",
    "pg_stat_tmp",
    "pg_subtrans",
];

/// Top-level files of the same kind.
const UNCOPIED: [&str; 7] = [
    "backup_label",
    "backup_manifest",
    "current_logfiles.tmp",
    "postgresql.auto.conf.tmp",
    "postmaster.opts",
    "postmaster.pid",
    "tablespace_map",
];

/// What a path names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entry {
    /// A directory.
    Directory,
    /// A file of so many bytes.
    File(u64),
}

/// A data directory, by relative paths. It has nothing that [`is_left_out`].
pub type Listing = BTreeMap<String, Entry>;

/// What is known about the node's files.
#[derive(Debug, Clone, Copy)]
pub enum Basis<'a> {
    /// They hold the shared history, except for these pages.
    Patch(&'a Mentions),
    /// Nothing.
    Copy,
}

/// A part of one of the writer's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span {
    /// The file.
    pub path: String,
    /// The part. It begins at a page.
    pub bytes: Range<u64>,
    /// Before this offset, only those pages travel whose hashes differ.
    pub compared_end: u64,
    /// For a relation, zeros stand for what the writer has truncated since the listing. Any other file
    /// ends where the writer's does, because PostgreSQL replaces some as a whole.
    pub pads: bool,
}

impl Span {
    /// The same in parts of at most [`SPAN_BYTES`].
    pub fn parts(self) -> impl Iterator<Item = Span> {
        let starts = self.bytes.clone().step_by(SPAN_BYTES as usize);
        starts
            .map(move |at| Self { bytes: at..self.bytes.end.min(at + SPAN_BYTES), ..self.clone() })
    }
}

/// The changes to a directory, in this order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FilePlan {
    /// Files and whole directories to remove.
    pub remove: Vec<String>,
    /// Directories to create, and files to create or resize.
    pub shape: Listing,
    /// What to read on the writer.
    pub fetch: Vec<Span>,
    /// The files of each relation's main fork that exist afterwards.
    pub relations: BTreeMap<Relation, Vec<String>>,
}

impl FilePlan {
    /// Plans for replay from the checkpoint of `control`. The writer's new WAL has `created` some relations,
    /// whose numbers the node may have used for others. Replay builds those anew.
    ///
    /// # Errors
    /// [`Doubt::Other`] if the two have different tablespaces.
    pub fn new(
        (own, writers): (&Listing, &Listing),
        basis: Basis<'_>,
        control: &ControlFile,
        created: &BTreeSet<Relation>,
    ) -> Result<Self, Doubt> {
        if !tablespaces(own).eq(tablespaces(writers)) {
            return Err(Doubt::Other("the writer has other tablespaces".to_owned()));
        }
        let is_patch = matches!(basis, Basis::Patch(_));
        let stays =
            |path: &str, entry| is_patch && entry != Entry::Directory && !path.contains('/');
        let is_wanted = |path: &str| {
            let is_created = main_fork(path).is_some_and(|(it, _)| created.contains(&it));
            writers.contains_key(path) && !is_discarded(path, writers, control) && !is_created
        };
        let mut plan = Self::default();
        for (path, entry) in own.iter().filter(|(path, it)| !stays(path, **it) && !is_wanted(path))
        {
            // Replay may write into a database's directory, before it drops that database.
            if !is_patch || *entry != Entry::Directory || is_emptied(path) {
                plan.remove.push(path.clone());
            }
        }
        for (path, entry) in
            writers.iter().filter(|(path, it)| !stays(path, **it) && is_wanted(path))
        {
            let entry =
                if is_past_the_end(path, writers, control) { Entry::File(0) } else { *entry };
            if own.get(path) != Some(&entry) {
                plan.shape.insert(path.clone(), entry);
            }
            if let Entry::File(size) = entry {
                plan.add_file(path, (size_of(own, path), size), basis, control);
            }
        }
        if is_patch {
            plan.add_first_pages(own, writers);
        }
        Ok(plan)
    }

    /// SP-GiST notes pages with free space in its first page, without any WAL. An insert fails if such a
    /// page is gone, so each relation that shrinks gets the writer's first page.
    fn add_first_pages(&mut self, own: &Listing, writers: &Listing) {
        let shrinking = own.keys().filter(|path| size_of(own, path) > size_of(writers, path));
        let relations: BTreeSet<_> =
            shrinking.filter_map(|path| Some(main_fork(path)?.0)).collect();
        let firsts =
            relations.iter().filter_map(|it| relation_stem(self.relations.get(it)?.first()?));
        for path in firsts.filter(|path| size_of(writers, path) >= PAGE_BYTES) {
            let path = path.to_owned();
            self.fetch.push(Span { path, bytes: 0..PAGE_BYTES, compared_end: 0, pads: true });
        }
    }

    fn add_file(
        &mut self,
        path: &str,
        (own, size): (u64, u64),
        basis: Basis<'_>,
        control: &ControlFile,
    ) {
        let span =
            |bytes, compared_end, pads| Span { path: path.to_owned(), bytes, compared_end, pads };
        let Some((relation, file)) = main_fork(path) else {
            // The file may have grown by then. A socket or a pipe has no size, and must not be read.
            let pads = relation_stem(path).is_some();
            let end = if pads || size == 0 { size } else { size + PAGE_BYTES };
            self.fetch.push(span(
                0..end,
                if path.starts_with("pg_twophase/") { 0 } else { size },
                pads,
            ));
            return;
        };
        self.relations.entry(relation).or_default().push(path.to_owned());
        let Basis::Patch(mentions) = basis else {
            self.fetch.push(span(0..size, size, true));
            return;
        };
        let first = file * control.file_pages();
        let cut = mentions.cuts.get(&relation).map(|cut| u64::from(*cut).saturating_sub(first));
        // A relation grows without WAL.
        let kept = (own.min(size) / PAGE_BYTES).min(cut.unwrap_or(u64::MAX));
        let named = mentions.to_fetch(relation, first..first + kept);
        let named = named.map(|block| (block - first) * PAGE_BYTES).map(|at| at..at + PAGE_BYTES);
        for bytes in named.chain(Some(kept * PAGE_BYTES..size).filter(|rest| !rest.is_empty())) {
            match self.fetch.last_mut() {
                Some(last) if last.path == path && last.bytes.end == bytes.start => {
                    last.bytes.end = bytes.end;
                }
                _ => self.fetch.push(span(bytes, 0, true)),
            }
        }
    }
}

/// Whether neither node lists a path. `version` is this server's directory in each tablespace, where
/// other servers may have theirs.
pub fn is_left_out(path: &str, version: &str) -> bool {
    match path.split('/').collect::<Vec<_>>()[..] {
        ["pg_wal" | "log" | "pg_log" | "lost+found", ..] | ["global", "pg_control"] => true,
        ["pg_tblspc", _, directory] => directory != version,
        [.., name] => name.starts_with("pgsql_tmp") || name.ends_with(".quorate-tmp"),
        [] => true,
    }
}

fn is_emptied(path: &str) -> bool {
    path.split_once('/').is_some_and(|(top, _)| EMPTIED.contains(&top))
}

/// Whether the writer's file is of no use, or harms.
fn is_discarded(path: &str, writers: &Listing, control: &ControlFile) -> bool {
    let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
    let is_temporary =
        name.strip_prefix('t').is_some_and(|rest| rest.starts_with(char::is_numeric));
    let is_unlogged =
        |stem| !name.contains("_init") && writers.contains_key(&format!("{stem}_init"));
    is_emptied(path)
        || UNCOPIED.contains(&path)
        || name.starts_with("pg_internal.init")
        || is_temporary && database(directory).is_some()
        || relation_stem(path).is_some_and(is_unlogged)
        // Replay restores a transaction whose file the writer is just writing.
        || directory == "pg_twophase"
            && (is_prepared_after(name, control.next_xid()) || size_of(writers, path) == 0)
}

/// Whether an earlier file of the relation is not full, because it changed its size during the listing.
/// Replay would not truncate this one, whose pages would return when the relation grows.
fn is_past_the_end(path: &str, writers: &Listing, control: &ControlFile) -> bool {
    let Some(((_, file), stem)) = main_fork(path).zip(relation_stem(path)) else { return false };
    let name = |file| if file == 0 { stem.to_owned() } else { format!("{stem}.{file}") };
    (0..file).any(|file| size_of(writers, &name(file)) < control.file_pages() * PAGE_BYTES)
}

fn size_of(listing: &Listing, path: &str) -> u64 {
    match listing.get(path) {
        Some(Entry::File(size)) => *size,
        Some(Entry::Directory) | None => 0,
    }
}

fn tablespaces(listing: &Listing) -> impl Iterator<Item = &str> {
    listing.keys().filter_map(|path| path.strip_prefix("pg_tblspc/")).filter(|it| !it.contains('/'))
}

/// The path of a relation's first file, for any of its files.
fn relation_stem(path: &str) -> Option<&str> {
    let (directory, name) = path.rsplit_once('/')?;
    let number = name.split(['_', '.']).next()?;
    database(directory).and(number.parse::<u32>().ok())?;
    path.get(..directory.len() + 1 + number.len())
}

/// The relation to whose main fork a file belongs, and the file's number there.
fn main_fork(path: &str) -> Option<(Relation, u64)> {
    let file = RelationFile::parse(path).filter(|file| file.fork == Fork::Main)?;
    Some((file.relation, file.segment.into()))
}
