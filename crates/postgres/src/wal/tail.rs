//! A standby's tail: the file with WAL that arrived before the writer had flushed it (R27).
//!
//! It lies in `pg_wal`, so it is on the disk of the WAL, and a new copy of the data has none.
//! PostgreSQL ignores it.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use quorate_core::limits::{TAIL_BYTES, UNCHECKED_WAL_MAX, WAL_PAGE_BYTES};
use quorate_core::overlap::TailSpan;
use quorate_core::{Lsn, Report, Term, TimelineId};
use quorate_wal::tail::{self, Frame};

use crate::base::files::{make, open, open_to_write, remove, sync_dir};
use crate::base::{Error, ServerOptions};
use crate::wal::wal_end::log_end;
use crate::wal::{controldata, timelines};

/// The file's name.
pub(crate) const NAME: &str = "quorate-tail";

fn path(options: &ServerOptions) -> PathBuf {
    options.data_dir.join("pg_wal").join(NAME)
}

/// Stores the frames of one connection.
#[derive(Debug)]
pub struct TailWriter {
    file: File,
    /// The present run, and the end of its WAL.
    run: Option<(u64, Lsn)>,
    offset: u64,
}

impl TailWriter {
    /// Opens the tail, and keeps its content. A new one is filled with zeros, so that later flushes
    /// change no metadata.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn open(options: &ServerOptions) -> Result<Self, Error> {
        let path = path(options);
        if !path.try_exists().map_err(Error::io("open", &path))? {
            // The kernel caches long writes in large pieces, each of which a flush would write whole.
            let page = [0; WAL_PAGE_BYTES as usize];
            let mut pages = (0..TAIL_BYTES).step_by(page.len());
            let fill = |file: &mut File| pages.try_for_each(|at| file.write_all_at(&page, at));
            make(&path, options.run_as.as_ref(), fill)?;
        }
        sync_dir(&options.data_dir.join("pg_wal"))?;
        let file = open_to_write(&path).map_err(Error::io("open", &path))?;
        Ok(Self { file, run: None, offset: 0 })
    }

    /// Writes and flushes the whole frames at the beginning of `bytes`. Returns their size, and the
    /// run with its end.
    ///
    /// # Errors
    /// Those of the disk, and for frames that do not continue their run.
    pub fn store(&mut self, bytes: &[u8]) -> io::Result<(usize, Option<(u64, Lsn)>)> {
        let (mut used, mut unwritten) = (0, 0);
        while let Some(frame) = Frame::parse(&bytes[used..]).map_err(io::Error::other)? {
            match self.run {
                Some((run, end)) if run == frame.run && end != frame.start => {
                    return Err(io::Error::other("early WAL has a gap"));
                }
                Some((run, _)) if run == frame.run => {}
                // The writer begins a run only when PostgreSQL has all of the former one.
                Some(_) | None => (self.offset, unwritten) = (0, used),
            }
            self.run = Some((frame.run, frame.end()));
            used += frame.size();
        }
        let new = &bytes[unwritten..used];
        if new.is_empty() {
            return Ok((0, None));
        }
        if self.offset + new.len() as u64 > TAIL_BYTES {
            return Err(io::Error::other("early WAL does not fit into the tail"));
        }
        self.file.write_all_at(new, self.offset)?;
        self.file.sync_data()?;
        self.offset += new.len() as u64;
        Ok((used, self.run))
    }
}

/// The part of a tail that continues a server's WAL.
#[derive(Debug)]
pub struct Tail {
    span: TailSpan,
    wal: Vec<u8>,
}

impl Tail {
    /// Whether the server may have a tail.
    pub fn exists(options: &ServerOptions) -> bool {
        path(options).try_exists().unwrap_or(true)
    }

    /// Reads the tail of a server whose WAL ends at `own`. `None`: it adds nothing.
    ///
    /// # Errors
    /// [`Error::Io`], [`Error::Unreadable`] for a damaged history file.
    pub fn read(options: &ServerOptions, own: &Report) -> Result<Option<Self>, Error> {
        let (path, mut content) = (path(options), Vec::new());
        let file = match open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(Error::io("open", &path))?,
        };
        // A process that was killed may have left frames that only the kernel has.
        file.sync_data().map_err(Error::io("sync", &path))?;
        file.take(TAIL_BYTES).read_to_end(&mut content).map_err(Error::io("read", &path))?;
        let Some((span, wal)) = tail::read(&content) else { return Ok(None) };
        let newest = timelines::newest(&options.data_dir)?;
        let end = span.extends(own, newest, &timelines::forks(&options.data_dir, newest)?);
        Ok(end.map(|end| Self { span: TailSpan { end, ..span }, wal }))
    }

    /// Where its WAL ends.
    pub fn end(&self) -> Lsn {
        self.span.end
    }

    /// Its records after `from` that may be torn. The writer has compared all earlier ones.
    pub fn unchecked_records(&self, from: Lsn, segment_bytes: u64) -> Vec<Range<Lsn>> {
        let TailSpan { start, end, .. } = self.span;
        let sent = Lsn(start.0 + self.wal.len() as u64);
        let ends = tail::record_ends(start, &self.wal, segment_bytes).unwrap_or_default();
        let records = [&start].into_iter().chain(&ends).zip(&ends).map(|(at, end)| *at..*end);
        let records = records.filter(|record| from <= record.start && record.end <= end);
        records.filter(|record| sent.bytes_since(record.end) < UNCHECKED_WAL_MAX).collect()
    }

    /// Removes the file.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn discard(options: &ServerOptions) -> Result<(), Error> {
        remove(&path(options)).map(drop)
    }

    /// Writes a part of its WAL into the server's segment, and flushes it. No walreceiver may be
    /// connected.
    ///
    /// # Errors
    /// [`Error::Io`], [`Error::Unreadable`] if the WAL before the tail is missing.
    pub fn place(
        &self,
        options: &ServerOptions,
        part: Range<Lsn>,
        segment_bytes: u64,
    ) -> Result<(), Error> {
        let offset = |at: Lsn| at.0.checked_sub(self.span.start.0).map(|it| it as usize);
        let offsets = offset(part.start).zip(offset(part.end));
        let wal = offsets.and_then(|(from, to)| self.wal.get(from..to));
        self.write(options, part.start, wal.ok_or_else(|| self.gap(part.start))?, segment_bytes)
    }

    /// Undoes [`Self::place`] from `from` on. The server must be stopped, and must not need that WAL.
    ///
    /// # Errors
    /// Those of [`Self::place`].
    pub fn take_back(
        &self,
        options: &ServerOptions,
        from: Lsn,
        segment_bytes: u64,
    ) -> Result<(), Error> {
        self.write(options, from, &vec![0; self.end().bytes_since(from) as usize], segment_bytes)
    }

    fn gap(&self, own_end: Lsn) -> Error {
        let TailSpan { start, end, .. } = self.span;
        Error::Unreadable {
            what: "the WAL that the tail continues",
            value: format!("it ends at {own_end}, and the tail has {start} to {end}"),
        }
    }

    fn write(
        &self,
        options: &ServerOptions,
        from: Lsn,
        wal: &[u8],
        segment_bytes: u64,
    ) -> Result<(), Error> {
        let TailSpan { timeline, start, .. } = self.span;
        // The server reads a later timeline's file instead, if that forked in this segment.
        let newest = timelines::newest(&options.data_dir)?;
        let files = (timeline.0..=newest.0).map(TimelineId);
        let files =
            files.map(|it| timelines::segment_path(&options.data_dir, it, start, segment_bytes));
        let first_page = start.0 - start.0 % segment_bytes;
        let files: Vec<_> = files.filter(|path| timelines::has_content(path, first_page)).collect();
        if files.is_empty() {
            return Err(self.gap(from));
        }
        for path in files {
            let write = |file: File| {
                file.write_all_at(wal, from.0 % segment_bytes)?;
                file.sync_data()
            };
            open_to_write(&path).and_then(write).map_err(Error::io("write", &path))?;
        }
        Ok(())
    }
}

/// The end of a stopped server's WAL, and the tail that continues it.
///
/// # Errors
/// Those of [`Tail::read`] and [`crate::log_end`].
pub async fn stopped_tail(options: &ServerOptions) -> Result<Option<(Lsn, Tail)>, Error> {
    if !Tail::exists(options) {
        return Ok(None);
    }
    let control = controldata::read(options).await?;
    let Some((timeline, lsn)) = log_end(options, &control).await? else {
        let value = "it ends before the position that the data needs".to_owned();
        return Err(Error::Unreadable { what: "the WAL that the tail may continue", value });
    };
    let forks = timelines::forks(&options.data_dir, timeline)?;
    let own = Report { term: Term::default(), timeline, lsn, forks };
    Ok(Tail::read(options, &own)?.map(|tail| (lsn, tail)))
}

/// Moves the tail of a stopped server into its WAL, so that its next start replays it.
///
/// # Errors
/// Those of [`stopped_tail`] and [`Tail::place`].
pub async fn absorb_tail(options: &ServerOptions) -> Result<(), Error> {
    if let Some((from, tail)) = stopped_tail(options).await? {
        tail.place(options, from..tail.end(), controldata::read(options).await?.segment_bytes)?;
    }
    Tail::discard(options)
}
