//! Finds out from the files in `pg_wal` which timelines exist and which one a server's WAL belongs
//! to. Reserves timelines for promotions.
//!
//! **Reservations.** A promoted server gets the first timeline above its own that has no `.history`
//! file. To make this the granted one (rule R9), Quorate reserves the numbers in between: each gets
//! a history file with one comment line. A running standby that sees such a file logs that it is no
//! child of its timeline, and ignores it.
//!
//! A *starting* server looks for history files above the timeline in its control file, and follows
//! the last one before the first gap. If that is a reservation, the server waits forever for WAL of
//! that timeline, before it is consistent. So [`drop_dangling`] removes reservations above the
//! highest real history before every start. Those below must stay: with a gap, the server would not
//! find its own timeline after a crash.
//!
//! **The timeline of the last byte.** SQL does not report it once the walreceiver has ended. It is
//! the highest timeline T for which `pg_wal` has a segment file that
//! - is not beyond the position (later segments were created or recycled for the future), and
//! - begins with a page that has the address of the file's name: in a recycled or empty file it
//!   does not.
//!
//! For T > 1, the history file of T must also exist, be no reservation, and fork at or before the
//! position. The segment that contains the fork counts only if a record follows the fork. Up to
//! there it has the same bytes as the parent's file, and may exist before any WAL of T. A history
//! file alone proves nothing, because a diverged server fetches it, too.
//!
//! **The first segment of a timeline.** A standby receives T's first segment from its first byte
//! on, although the parent's file has the bytes up to the fork. A starting server reads only the
//! newest timeline's file of each segment. If it ended while this file was incomplete, it would
//! miss WAL that it had received and confirmed. So [`begin`] copies the parent's file before the
//! new one arrives, as PostgreSQL does when it promotes.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use quorate_core::backup::{Lineage, Segment};
use quorate_core::limits::WAL_PAGE_BYTES;
use quorate_core::{Lsn, TimelineId};

use crate::base::files::{make, open, private_dir, remove, remove_tree, replace, sync_dir};
use crate::base::limits::{HISTORY_BYTES_MAX, TIMELINES_RESERVED_MAX};
use crate::base::{Error, ServerOptions, User};
use crate::wal::skipped_timelines;

/// The content of a reservation. PostgreSQL skips comment lines.
pub(crate) const RESERVED: &str = "# reserved by Quorate: no server has used this timeline\n";

/// The end of the WAL that a server holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Position {
    /// The timeline that the last byte belongs to.
    pub tli: TimelineId,
    /// The end of the WAL.
    pub lsn: Lsn,
    /// Each ancestor, with the position up to which its WAL is shared, oldest first.
    pub forks: Vec<(TimelineId, Lsn)>,
}

fn wal_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("pg_wal")
}

fn history_path(data_dir: &Path, tli: TimelineId) -> PathBuf {
    wal_dir(data_dir).join(history_name(tli))
}

fn history_name(tli: TimelineId) -> String {
    format!("{:08X}.history", tli.0)
}

/// A history file's lines; `None` when there is no such file or it is a reservation.
fn read_real(path: &Path) -> Result<Option<String>, Error> {
    let mut text = String::new();
    match File::open(path) {
        Ok(file) => file
            .take(HISTORY_BYTES_MAX)
            .read_to_string(&mut text)
            .map_err(Error::io("read", path))?,
        Err(err) if err.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(err) => return Err(Error::io("read", path)(err)),
    };
    Ok((!text.starts_with(RESERVED.trim_end())).then_some(text))
}

/// The ancestors of a timeline, from this server's history files.
///
/// # Errors
/// [`Error::Unreadable`] when the history is missing, reserved or not a history.
pub fn history(options: &ServerOptions, tli: TimelineId) -> Result<Vec<(TimelineId, Lsn)>, Error> {
    forks(&options.data_dir, tli)
}

/// The ancestors of a timeline with the end of each, oldest first; empty for timeline 1.
///
/// # Errors
/// [`Error::Unreadable`] when the history is missing, reserved or not a history.
pub(crate) fn forks(data_dir: &Path, tli: TimelineId) -> Result<Vec<(TimelineId, Lsn)>, Error> {
    forks_in(&wal_dir(data_dir), tli)
}

/// As [`forks`], for any directory of WAL.
pub(crate) fn forks_in(dir: &Path, tli: TimelineId) -> Result<Vec<(TimelineId, Lsn)>, Error> {
    if tli.0 <= 1 {
        return Ok(Vec::new());
    }
    let path = dir.join(history_name(tli));
    let text = read_real(&path)?.ok_or_else(|| Error::Unreadable {
        what: "a timeline's history",
        value: path.display().to_string(),
    })?;
    parse_history(&text)
}

/// Parses the history file of any timeline.
pub(crate) fn parse_history(text: &str) -> Result<Vec<(TimelineId, Lsn)>, Error> {
    match Lineage::parse(TimelineId(1), text) {
        Ok(lineage) => Ok(lineage.forks),
        Err(_) => Err(Error::Unreadable { what: "a timeline's history", value: text.to_owned() }),
    }
}

/// Reserves every timeline from 2 to below `target` that has no history file yet. This can be done
/// before a switchover. The files are durable when this returns. Returns how many it wrote.
///
/// # Errors
/// [`Error::Promote`] when `target` is too high, [`Error::Io`].
pub fn reserve(options: &ServerOptions, target: TimelineId) -> Result<usize, Error> {
    if target.0 > TIMELINES_RESERVED_MAX {
        let reason = format!("the limit is {TIMELINES_RESERVED_MAX} timelines");
        return Err(Error::Promote { target: target.0, reason });
    }
    let newest = newest(&options.data_dir)?;
    let mut written = 0;
    for tli in (2..target.0).map(TimelineId) {
        let path = history_path(&options.data_dir, tli);
        if !path.exists() {
            replace(&path, RESERVED.as_bytes(), options.run_as.as_ref())?;
            // Older timelines were used; a copied server only lacks their files.
            if tli > newest {
                skipped_timelines::archive(&options.data_dir, tli, options.run_as.as_ref())?;
            }
            written += 1;
        }
    }
    if written > 0 {
        sync_dir(&wal_dir(&options.data_dir))?;
    }
    Ok(written)
}

/// Creates the segment file at `from` of a timeline that forked within it, unless it exists. The
/// content is that of the newest ancestor's file up to the ancestor's end, then zeros. The file is
/// durable when this returns. Returns the ancestor, if a file was created.
///
/// # Errors
/// [`Error::Io`], [`Error::Unreadable`] for an invalid history file.
pub fn begin(
    options: &ServerOptions,
    timeline: TimelineId,
    from: Lsn,
    segment_bytes: u64,
) -> Result<Option<TimelineId>, Error> {
    begin_in(&options.data_dir, options.run_as.as_ref(), timeline, from, segment_bytes)
}

fn begin_in(
    data_dir: &Path,
    owner: Option<&User>,
    timeline: TimelineId,
    from: Lsn,
    segment_bytes: u64,
) -> Result<Option<TimelineId>, Error> {
    let dir = wal_dir(data_dir);
    let number = from.0 / segment_bytes;
    let path = |tli: TimelineId| dir.join(segment_name(tli, number, segment_bytes));
    let made = path(timeline);
    if made.exists() {
        return Ok(None);
    }
    let Some(text) = read_real(&history_path(data_dir, timeline))? else {
        return Ok(None);
    };
    let begins = number * segment_bytes;
    for (ancestor, end) in parse_history(&text)?.into_iter().rev() {
        // An ancestor that ended before this segment has no part of it. Older ones have none
        // either.
        let Some(shared) = end.0.checked_sub(begins).filter(|n| *n > 0) else { break };
        let old = path(ancestor);
        if !has_content(&old, begins) {
            continue;
        }
        let mut old = File::open(&old).map_err(Error::io("read", &old))?.take(shared);
        make(&made, owner, |file| {
            std::io::copy(&mut old, file)?;
            file.set_len(segment_bytes)
        })?;
        sync_dir(&dir)?;
        return Ok(Some(ancestor));
    }
    Ok(None)
}

/// Whether a timeline has a history file, real or reserved.
pub(crate) fn is_taken(data_dir: &Path, tli: TimelineId) -> bool {
    history_path(data_dir, tli).exists()
}

/// The highest timeline of which a server has a real history file.
///
/// # Errors
/// [`Error::Io`].
pub fn newest_timeline(options: &ServerOptions) -> Result<TimelineId, Error> {
    newest(&options.data_dir)
}

/// The highest timeline with a real history file.
pub(crate) fn newest(data_dir: &Path) -> Result<TimelineId, Error> {
    let mut newest = TimelineId(1);
    for name in file_names(&wal_dir(data_dir))? {
        let Some(tli) = parse_history_name(&name).map(TimelineId) else { continue };
        if tli > newest && read_real(&history_path(data_dir, tli))?.is_some() {
            newest = tli;
        }
    }
    Ok(newest)
}

/// Removes the history files above a timeline, up to the newest real one.
pub(crate) fn forget_above(data_dir: &Path, kept: TimelineId) -> Result<(), Error> {
    for tli in (kept.0 + 1..=newest(data_dir)?.0).rev() {
        remove(&history_path(data_dir, TimelineId(tli)))?;
    }
    sync_dir(&wal_dir(data_dir))
}

/// The reservations below a timeline.
pub(crate) fn reserved(data_dir: &Path, below: TimelineId) -> Result<Vec<TimelineId>, Error> {
    let mut reserved = Vec::new();
    for name in file_names(&wal_dir(data_dir))? {
        let Some(tli) = parse_history_name(&name).map(TimelineId) else { continue };
        if tli < below && read_real(&history_path(data_dir, tli))?.is_none() {
            reserved.push(tli);
        }
    }
    Ok(reserved)
}

/// Removes reservations above the highest real history, which would block the server's start.
/// Returns how many.
pub(crate) fn drop_dangling(data_dir: &Path) -> Result<usize, Error> {
    let dir = wal_dir(data_dir);
    let mut reserved = Vec::new();
    let mut highest = 1;
    for name in file_names(&dir)? {
        let Some(tli) = parse_history_name(&name) else { continue };
        if read_real(&dir.join(&name))?.is_some() {
            highest = highest.max(tli);
        } else {
            reserved.push(tli);
        }
    }
    reserved.retain(|tli| *tli > highest);
    for tli in reserved.iter().map(|tli| TimelineId(*tli)) {
        skipped_timelines::forget(data_dir, tli)?;
        remove(&history_path(data_dir, tli))?;
    }
    if !reserved.is_empty() {
        sync_dir(&dir)?;
    }
    Ok(reserved.len())
}

/// The timeline of the byte before `lsn`; the module's documentation has the rules.
///
/// # Errors
/// [`Error::Io`], [`Error::Unreadable`] when no segment meets the rules.
pub(crate) fn held(data_dir: &Path, lsn: Lsn, segment_bytes: u64) -> Result<TimelineId, Error> {
    let dir = wal_dir(data_dir);
    let last = lsn.0 / segment_bytes;
    let mut segments: Vec<(u32, u64, String)> = file_names(&dir)?
        .into_iter()
        .filter_map(|name| {
            let (tli, number) = parse_segment_name(&name, segment_bytes)?;
            (number <= last).then_some((tli, number, name))
        })
        .collect();
    segments.sort_unstable_by(|a, b| b.cmp(a));
    let mut proven = None;
    for (tli, number, name) in segments {
        let path = dir.join(name);
        // The segments are sorted by timeline, newest first, so the first match decides.
        if proven.is_some() || !has_content(&path, number * segment_bytes) {
            continue;
        }
        let forked = match read_real(&history_path(data_dir, TimelineId(tli)))? {
            Some(text) => parse_history(&text)?.last().map(|(_, at)| *at),
            None => (tli == 1).then_some(Lsn(0)),
        };
        let has_own_wal =
            |at: Lsn| at.0 / segment_bytes < number || has_record_at(&path, at, segment_bytes);
        if forked.is_some_and(|at| at <= lsn && (tli == 1 || has_own_wal(at))) {
            proven = Some(TimelineId(tli));
        }
    }
    proven.ok_or_else(|| Error::Unreadable {
        what: "the timeline of this server's WAL",
        value: format!("no WAL segment at or before {lsn}"),
    })
}

/// A position within this server's WAL, with its history.
///
/// # Errors
/// [`Error::Io`], [`Error::Unreadable`].
pub fn position_at(
    options: &ServerOptions,
    lsn: Lsn,
    segment_bytes: u64,
) -> Result<Position, Error> {
    let tli = held(&options.data_dir, lsn, segment_bytes)?;
    Ok(Position { tli, lsn, forks: forks(&options.data_dir, tli)? })
}

/// The name of the last segment that contains WAL of this server.
///
/// # Errors
/// [`Error::Io`], [`Error::Unreadable`] when there is none.
pub(crate) fn newest_segment(data_dir: &Path, segment_bytes: u64) -> Result<String, Error> {
    let dir = wal_dir(data_dir);
    let timeline = held(data_dir, Lsn(u64::MAX), segment_bytes)?;
    let mut found = segments(&dir, segment_bytes)?;
    found.retain(|(name, number)| {
        of_file_name(name) == Some(timeline) && has_content(&dir.join(name), number * segment_bytes)
    });
    found.into_iter().map(|(name, _)| name).max().ok_or_else(|| Error::Unreadable {
        what: "the end of this server's WAL",
        value: format!("no WAL segment of timeline {timeline}"),
    })
}

/// Copies WAL from a position on into the new directory `into`: its oldest `files_max` files. Of
/// all such copies in the parent directory only the newest `copies_max` stay.
///
/// # Errors
/// [`Error::Io`].
pub fn keep(
    options: &ServerOptions,
    from: Lsn,
    into: &Path,
    (files_max, copies_max): (usize, usize),
    segment_bytes: u64,
) -> Result<(), Error> {
    let names = written(&wal_dir(&options.data_dir), from, segment_bytes)?;
    save(options, names.iter().take(files_max), into, copies_max)
}

/// The same for the segments with these names. The copies are durable when this returns.
pub(crate) fn save<'a>(
    options: &ServerOptions,
    names: impl Iterator<Item = &'a String>,
    into: &Path,
    copies_max: usize,
) -> Result<(), Error> {
    let (dir, owner) = (wal_dir(&options.data_dir), options.run_as.as_ref());
    let home = private_dir(into.parent().unwrap_or(into), owner)?;
    let copy = private_dir(&home.join(into.file_name().unwrap_or_default()), owner)?;
    for name in names {
        let path = dir.join(name);
        let mut log = open(&path).map_err(Error::io("read", &path))?;
        make(&copy.join(name), owner, |file| std::io::copy(&mut log, file).map(drop))?;
    }
    for made in [copy.join(""), home.join(""), home.join("..")] {
        sync_dir(&made)?;
    }
    let list = fs::read_dir(home.join("")).map_err(Error::io("read", into))?;
    let mut copies: Vec<_> = list.flatten().collect();
    copies.sort_by_key(|copy| copy.metadata().and_then(|m| m.modified()).ok());
    copies.iter().rev().skip(copies_max).try_for_each(|old| remove_tree(&old.path()))
}

/// The segments with WAL from a position on, oldest first. Other files were created for the future:
/// they are empty, or have old content.
fn written(dir: &Path, from: Lsn, segment_bytes: u64) -> Result<Vec<String>, Error> {
    let mut found = segments(dir, segment_bytes)?;
    found.retain(|(name, number)| {
        *number >= from.0 / segment_bytes && has_content(&dir.join(name), number * segment_bytes)
    });
    found.sort_unstable_by(|(a, m), (b, n)| (m, a).cmp(&(n, b)));
    Ok(found.into_iter().map(|(name, _)| name).collect())
}

/// A timeline and its ancestors, oldest first, each with the start and end of its own WAL.
pub(crate) fn parts(
    timeline: TimelineId,
    forks: &[(TimelineId, Lsn)],
) -> impl Iterator<Item = (TimelineId, Lsn, Lsn)> {
    let begins = std::iter::once(Lsn(0)).chain(forks.iter().map(|(_, end)| *end));
    let each = forks.iter().copied().chain([(timeline, Lsn(u64::MAX))]);
    each.zip(begins).map(|((tli, end), begin)| (tli, begin, end))
}

/// Whether a server with this history can send its WAL from a position on.
///
/// If a timeline ended within a segment, PostgreSQL sends the next timeline's file of it. This file
/// may be missing: with an archive, a promoted server renames the last file of its former timeline.
///
/// # Errors
/// [`Error::Io`] when the files cannot be listed.
pub fn sends(
    options: &ServerOptions,
    (timeline, forks): (TimelineId, &[(TimelineId, Lsn)]),
    from: Lsn,
    segment_bytes: u64,
) -> Result<bool, Error> {
    sends_in(&options.data_dir, (timeline, forks), from, segment_bytes)
}

fn sends_in(
    data_dir: &Path,
    (timeline, forks): (TimelineId, &[(TimelineId, Lsn)]),
    from: Lsn,
    segment_bytes: u64,
) -> Result<bool, Error> {
    let dir = wal_dir(data_dir);
    let oldest = segments(&dir, segment_bytes)?.into_iter().map(|(_, number)| number).min();
    if oldest.is_some_and(|oldest| from.0 / segment_bytes < oldest) {
        return Ok(false);
    }
    let mut ends = parts(timeline, forks).zip(parts(timeline, forks).skip(1));
    Ok(ends.all(|((_, begin, end), (next, ..))| {
        // A standby at the very end of a timeline requests a later one.
        let asked = end > from.max(begin) && end.0 % segment_bytes != 0;
        !asked || dir.join(segment_name(next, end.0 / segment_bytes, segment_bytes)).exists()
    }))
}

/// Whether a segment file begins with a page that has this address. Recycled and empty files do
/// not.
pub(crate) fn has_content(path: &Path, address: u64) -> bool {
    File::open(path).is_ok_and(|file| has_page(&file, 0, address))
}

/// Whether the page at this offset has this address (`XLogPageHeaderData.xlp_pageaddr`).
fn has_page(file: &File, offset: u64, address: u64) -> bool {
    let mut header = [0; 16];
    let read = file.read_exact_at(&mut header, offset);
    // PostgreSQL writes WAL in the machine's own byte order.
    let magic = u16::from_ne_bytes([header[0], header[1]]);
    let at = u64::from_ne_bytes(std::array::from_fn(|i| header[8 + i]));
    read.is_ok() && magic != 0 && at == address
}

/// Whether a record begins at this position of a segment, or the page of this position does. A
/// record begins with its length, which is never zero.
fn has_record_at(path: &Path, at: Lsn, segment_bytes: u64) -> bool {
    let Ok(file) = File::open(path) else { return false };
    let (offset, inside) = (at.0 % segment_bytes, at.0 % WAL_PAGE_BYTES);
    let mut length = [0; 4];
    has_page(&file, offset - inside, at.0 - inside)
        && file.read_exact_at(&mut length, offset).is_ok()
        && length != [0; 4]
}

/// The segment files in a directory, with the number of each.
pub(crate) fn segments(dir: &Path, segment_bytes: u64) -> Result<Vec<(String, u64)>, Error> {
    let number = |name: String| Some((segment_number(&name, segment_bytes)?, name));
    let found = file_names(dir)?.into_iter().filter_map(number);
    Ok(found.map(|(number, name)| (name, number)).collect())
}

pub(crate) fn file_names(dir: &Path) -> Result<Vec<String>, Error> {
    let entries = fs::read_dir(dir).map_err(Error::io("read", dir))?;
    Ok(entries.flatten().filter_map(|e| e.file_name().into_string().ok()).collect())
}

fn hex(text: &str) -> Option<u32> {
    let good = text.len() == 8 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'A'..=b'F'));
    good.then(|| u32::from_str_radix(text, 16).ok())?
}

pub(crate) fn parse_history_name(name: &str) -> Option<u32> {
    hex(name.strip_suffix(".history")?)
}

/// `0000000700000001000000A3` → timeline 7, and the segment's number since the start of the WAL.
fn parse_segment_name(name: &str, segment_bytes: u64) -> Option<(u32, u64)> {
    Segment::parse(name, segment_bytes).map(|segment| (segment.timeline.0, segment.number))
}

pub(crate) fn segment_name(timeline: TimelineId, number: u64, segment_bytes: u64) -> String {
    Segment { timeline, number }.file_name(segment_bytes)
}

/// The segment file of a timeline that has the byte at `at`.
pub(crate) fn segment_path(
    data_dir: &Path,
    tli: TimelineId,
    at: Lsn,
    segment_bytes: u64,
) -> PathBuf {
    wal_dir(data_dir).join(segment_name(tli, at.0 / segment_bytes, segment_bytes))
}

/// A segment file's number since the start of the WAL.
pub(crate) fn segment_number(name: &str, segment_bytes: u64) -> Option<u64> {
    parse_segment_name(name, segment_bytes).map(|(_, number)| number)
}

/// The timeline in the first eight digits of a WAL file's name, as `pg_walfile_name` returns it.
pub(crate) fn of_file_name(name: &str) -> Option<TimelineId> {
    hex(name.get(..8)?).map(TimelineId)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEG: u64 = 16 << 20;

    struct Dir(tempfile::TempDir);

    impl Dir {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join("pg_wal")).unwrap();
            Self(dir)
        }
        fn data(&self) -> &Path {
            self.0.path()
        }
        fn history(&self, tli: u32, text: &str) -> &Self {
            fs::write(history_path(self.data(), TimelineId(tli)), text).unwrap();
            self
        }
        /// Creates a segment file whose first page has this address.
        fn segment(&self, tli: u32, number: u64, address: u64) -> &Self {
            let mut header = vec![0x10, 0xD1];
            header.resize(8, 0);
            header.extend(address.to_ne_bytes());
            let name = format!("{tli:08X}{:08X}{:08X}", number >> 8, number & 0xFF);
            fs::write(wal_dir(self.data()).join(name), header).unwrap();
            self
        }
        /// Writes a record into it, on a page with the right address.
        fn record(&self, tli: u32, at: u64) -> &Self {
            let path = wal_dir(self.data()).join(segment_name(TimelineId(tli), at / SEG, SEG));
            let file = File::options().write(true).open(path).unwrap();
            let page = at / WAL_PAGE_BYTES * WAL_PAGE_BYTES;
            file.write_all_at(&[0x10, 0xD1, 0, 0, 0, 0, 0, 0], page % SEG).unwrap();
            file.write_all_at(&page.to_ne_bytes(), page % SEG + 8).unwrap();
            if at > page {
                file.write_all_at(&26_u32.to_ne_bytes(), at % SEG).unwrap();
            }
            self
        }
        fn held(&self, lsn: u64) -> Option<u32> {
            held(self.data(), Lsn(lsn), SEG).ok().map(|t| t.0)
        }
    }

    #[test]
    fn an_ancestors_file_holds_its_segment_only_up_to_the_fork() {
        let dir = Dir::new();
        let fork = 8 * SEG + 0x100;
        let history = (TimelineId(5), &[(TimelineId(4), Lsn(fork))][..]);
        let lineage = Lineage { timeline: history.0, forks: history.1.to_vec() };
        let wal = crate::wal::wal_dir::WalDir::of_data(dir.data(), lineage, SEG);
        let holds = |number: u64, needed: u64| {
            wal.file_at(Lsn(needed.min((number + 1) * SEG) - 1)).is_some()
        };
        dir.segment(4, 7, 7 * SEG).segment(4, 8, 8 * SEG).segment(5, 9, 9 * SEG);
        assert!(holds(8, fork));
        assert_eq!([7, 8, 9].map(|number| holds(number, 9 * SEG + 50)), [true, false, true]);
        dir.segment(5, 8, 8 * SEG);
        assert!(holds(8, 9 * SEG + 50));
    }

    #[test]
    fn a_history_alone_and_files_without_content_do_not_count() {
        let dir = Dir::new();
        dir.segment(1, 3, 3 * SEG);
        assert_eq!(dir.held(3 * SEG + 500), Some(1));
        // A diverged server fetched the history, and has a pre-made segment of its future.
        dir.history(7, "1\t0/3000100\tno recovery target specified\n");
        dir.segment(7, 4, 4 * SEG);
        assert_eq!(dir.held(3 * SEG + 500), Some(1));
        // A recycled file: the name is new, the content old.
        dir.segment(7, 3, SEG);
        assert_eq!(dir.held(3 * SEG + 500), Some(1));
        // The file exists, but no WAL of timeline 7 has arrived.
        dir.segment(7, 3, 3 * SEG);
        assert_eq!(dir.held(3 * SEG + 500), Some(1));
        dir.record(7, 3 * SEG + 0x100);
        assert_eq!(dir.held(3 * SEG + 500), Some(7));
        // Before the fork the bytes belong to timeline 1.
        assert_eq!(dir.held(3 * SEG + 50), Some(1));
    }

    #[test]
    fn a_timeline_counts_only_if_the_page_at_its_fork_has_the_right_address() {
        let dir = Dir::new();
        let fork = 3 * SEG + 5 * WAL_PAGE_BYTES;
        dir.segment(1, 3, 3 * SEG).segment(2, 3, 3 * SEG).history(2, "1\t0/300A000\tx\n");
        assert_eq!(fork, 0x300_A000);
        assert_eq!(dir.held(fork + 500), Some(1));
        // The fork is at the start of a page.
        dir.record(2, fork);
        assert_eq!(dir.held(fork + 500), Some(2));
        // A recycled file of which only the first pages were overwritten.
        dir.history(2, "1\t0/300A100\tx\n").record(2, fork + 0x100);
        assert_eq!(dir.held(fork + 500), Some(2));
        let path = wal_dir(dir.data()).join(segment_name(TimelineId(2), 3, SEG));
        let file = File::options().write(true).open(path).unwrap();
        file.write_all_at(&SEG.to_ne_bytes(), fork % SEG + 8).unwrap();
        assert_eq!(dir.held(fork + 500), Some(1));
        // Later segments belong to the timeline alone.
        dir.segment(2, 4, 4 * SEG);
        assert_eq!(dir.held(4 * SEG + 500), Some(2));
    }

    #[test]
    fn a_segment_without_its_history_is_a_promotion_that_did_not_happen() {
        let dir = Dir::new();
        dir.segment(1, 3, 3 * SEG).segment(7, 3, 3 * SEG).history(7, RESERVED);
        dir.record(7, 3 * SEG + 0x100);
        assert_eq!(dir.held(3 * SEG + 500), Some(1));
        fs::remove_file(history_path(dir.data(), TimelineId(7))).unwrap();
        assert_eq!(dir.held(3 * SEG + 500), Some(1));
        assert_eq!(Dir::new().held(1), None);
    }

    #[test]
    fn only_reservations_above_the_highest_real_history_are_dropped() {
        let dir = Dir::new();
        for tli in [2, 3, 5, 6] {
            dir.history(tli, RESERVED);
        }
        dir.history(4, "1\t0/3000100\tx\n");
        assert_eq!(drop_dangling(dir.data()).unwrap(), 2);
        let left: Vec<bool> = (2..=6).map(|t| is_taken(dir.data(), TimelineId(t))).collect();
        assert_eq!(left, [true, true, true, false, false]);
    }

    #[test]
    fn a_timeline_begins_as_its_parent_up_to_the_fork() {
        let dir = Dir::new();
        let begin = |tli: u32, at: u64| {
            begin_in(dir.data(), None, TimelineId(tli), Lsn(at), SEG).unwrap().map(|t| t.0)
        };
        let file =
            |tli: u32| fs::read(wal_dir(dir.data()).join(segment_name(TimelineId(tli), 3, SEG)));
        assert_eq!(begin(2, 3 * SEG), None, "no history");
        dir.history(2, "1\t0/300000C\tx\n").history(3, "1\t0/300000C\tx\n2\t0/300000E\tx\n");
        assert_eq!(begin(2, 3 * SEG), None, "nothing to copy from");
        // A recycled file, with another segment's content.
        dir.segment(1, 3, SEG);
        assert_eq!(begin(2, 3 * SEG), None);
        dir.segment(1, 3, 3 * SEG);
        assert_eq!(begin(2, 4 * SEG), None, "forked before");
        // This server never had timeline 2. Its child begins as a copy of timeline 1, up to that
        // one's end.
        assert_eq!(begin(3, 3 * SEG + 5), Some(1));
        let (one, three) = (file(1).unwrap(), file(3).unwrap());
        assert_eq!((&three[..12], &three[12..16]), (&one[..12], &[0; 4][..]));
        assert_eq!(three.len() as u64, SEG);
        assert_eq!(begin(2, 3 * SEG), Some(1));
        fs::write(wal_dir(dir.data()).join(segment_name(TimelineId(2), 3, SEG)), "own").unwrap();
        assert_eq!(begin(2, 3 * SEG), None, "an existing file stays");
        assert_eq!(file(2).unwrap(), b"own");
    }

    #[test]
    fn only_segments_with_wal_are_copied() {
        let dir = Dir::new();
        for future in 6..300 {
            dir.segment(1, future, (future % 3) * SEG);
        }
        for number in [5, 4, 3, 2] {
            dir.segment(1, number, number * SEG);
        }
        let found = written(&wal_dir(dir.data()), Lsn(3 * SEG + 7), SEG).unwrap();
        assert_eq!(found, [3, 4, 5].map(|n| segment_name(TimelineId(1), n, SEG)));
    }

    #[test]
    fn a_file_that_a_promotion_renamed_is_not_sent() {
        let dir = Dir::new();
        let sends = |from: u64, forks: &[(u32, u64)]| {
            let forks: Vec<_> = forks.iter().map(|(t, at)| (TimelineId(*t), Lsn(*at))).collect();
            sends_in(dir.data(), (TimelineId(3), &forks), Lsn(from), SEG).unwrap()
        };
        let forks = [(1, 5 * SEG + 100), (2, 5 * SEG + 200)];
        dir.segment(1, 4, 4 * SEG).segment(3, 5, 5 * SEG).segment(3, 6, 6 * SEG);
        assert!(!sends(4 * SEG, &forks), "timeline 1 ends in timeline 2's file");
        assert!(!sends(5 * SEG + 99, &forks));
        assert!(
            sends(5 * SEG + 100, &forks),
            "it requests timeline 2, which ends in timeline 3's file"
        );
        dir.segment(2, 5, 5 * SEG);
        assert!(sends(4 * SEG, &forks));
        assert!(!sends(3 * SEG, &forks), "older than all files");
        // A timeline that ends with a segment needs no other timeline's file.
        assert!(sends(4 * SEG, &[(1, 5 * SEG), (2, 5 * SEG + 200)]));
    }

    #[test]
    fn forks_are_where_sharing_ends() {
        let text = "1\t0/5000000\tno recovery target specified\n\n7\t0/4000000\tx\n# note\n";
        let forks = parse_history(text).unwrap();
        assert_eq!(forks, [(TimelineId(1), Lsn(0x400_0000)), (TimelineId(7), Lsn(0x400_0000))]);
        assert!(parse_history("one two\n").is_err());
    }

    #[test]
    fn names_are_read_exactly() {
        let full = "0000000700000001000000A3";
        assert_eq!(parse_segment_name(full, SEG), Some((7, 0x1A3)));
        assert_eq!(parse_segment_name("0000000700000001000000A3.partial", SEG), None);
        assert_eq!(parse_segment_name("0000000700000001000000a3", SEG), None);
        assert_eq!(of_file_name(full), Some(TimelineId(7)));
        assert_eq!(parse_history_name("0000000A.history"), Some(10));
    }

    #[test]
    fn only_the_newest_copies_of_the_wal_stay() {
        let dir = Dir::new();
        dir.segment(1, 3, 3 * SEG);
        let home = tempfile::tempdir().unwrap();
        let options = ServerOptions {
            install: crate::base::install::Install::imagined(),
            data_dir: dir.data().to_owned(),
            run_dir: "/tmp/r".into(),
            relay_dir: "/tmp/r".into(),
            log_file: "/tmp/l".into(),
            wal_dir: None,
            environment: Default::default(),
            run_as: None,
        };
        for (name, age) in [("first", 2), ("second", 1), ("third", 0)] {
            let copy = home.path().join(name);
            keep(&options, Lsn(SEG), &copy, (1, 2), SEG).unwrap();
            let made = std::time::SystemTime::now() - std::time::Duration::from_secs(age);
            fs::File::open(copy).unwrap().set_modified(made).unwrap();
        }
        assert!(!home.path().join("first").exists());
        for name in ["second", "third"] {
            assert!(home.path().join(name).join("000000010000000000000003").exists());
        }
    }
}
