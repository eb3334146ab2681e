//! Reads WAL from the writer's segment file as soon as PostgreSQL has written it, while PostgreSQL
//! still waits for its flush.
//!
//! Whatever this reader misses reaches the standbys through the WAL senders, a flush later.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_core::limits::{UNCHECKED_WAL_MAX, WAL_PAGE_BYTES};
use quorate_core::{Lsn, Term};
use quorate_wal::Boundary;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::io::{Errno, ReadWriteFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::{Aggregator, limits};

/// Opens the segment of the writer's timeline that has the byte at a position. It may block.
pub type OpenSegment = Arc<dyn Fn(Lsn) -> io::Result<File> + Send + Sync>;

/// The reader of one term, for which [`Aggregator::begin_overlap`] has succeeded.
pub struct EarlyReader {
    /// Takes the WAL.
    pub aggregator: Arc<Aggregator>,
    /// The term.
    pub term: Term,
    /// Where the writer's own WAL begins.
    pub fork: Lsn,
    /// The size of its segments.
    pub segment_bytes: u64,
    /// Its `pg_wal`.
    pub dir: PathBuf,
    /// Opens its segments.
    pub open: OpenSegment,
}

/// The segment that PostgreSQL writes.
struct Segment {
    file: File,
    begin: u64,
    /// The end of the records that were sent.
    sent: Option<Boundary>,
}

impl EarlyReader {
    /// Runs until the term ends.
    ///
    /// # Errors
    /// If the directory cannot be watched, or a segment cannot be read.
    pub async fn run(&self) -> io::Result<()> {
        // One for the term, because closing it would block this thread for milliseconds.
        let writes = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        #[expect(deprecated, reason = "sound for an `OwnedFd`, which keeps its descriptor open")]
        let writes = AsyncFd::with_interest(writes, Interest::READABLE)?;
        let mut is_first = true;
        loop {
            let watch = inotify::add_watch(&writes, &self.dir, WatchFlags::MODIFY)?;
            self.read_while_wanted(&writes).await?;
            inotify::remove_watch(&writes, watch)?;
            if self.aggregator.delivered(self.term).is_none() {
                return Ok(());
            }
            if std::mem::take(&mut is_first) {
                tracing::info!(
                    "the overlapped flush steps aside while it does not shorten the commits' wait; \
                     only this first time is logged"
                );
            }
            self.aggregator.until_early_wal_is_wanted(self.term).await;
        }
    }

    async fn read_while_wanted(&self, writes: &AsyncFd<OwnedFd>) -> io::Result<()> {
        let mut buffer = vec![0; UNCHECKED_WAL_MAX as usize];
        let mut present: Option<Segment> = None;
        while self.aggregator.wants_early_wal(self.term) {
            written(writes, &mut buffer).await?;
            let Some(delivered) = self.aggregator.delivered(self.term) else { return Ok(()) };
            let last = Lsn(delivered.0.saturating_sub(1).max(self.fork.0));
            let begin = last.0 - last.0 % self.segment_bytes;
            let segment = match present.take().filter(|segment| segment.begin == begin) {
                Some(segment) => segment,
                None => {
                    let open = Arc::clone(&self.open);
                    let file = tokio::task::spawn_blocking(move || open(last)).await??;
                    Segment { file, begin, sent: None }
                }
            };
            self.send(present.insert(segment), &mut buffer)?;
        }
        Ok(())
    }

    /// Offers the whole records after those that were sent.
    fn send(&self, segment: &mut Segment, buffer: &mut [u8]) -> io::Result<()> {
        let (mut size, most) = (limits::EARLY_READ_FIRST, buffer.len());
        for _ in 0..limits::EARLY_READS_MAX {
            let Some(seen) = self.aggregator.delivered(self.term) else { break };
            segment.sent.take_if(|sent| seen.bytes_since(sent.at) > limits::EARLY_BEHIND_MAX);
            if segment.sent.is_none() {
                segment.sent = self.boundary_before(segment, seen, buffer)?;
            }
            let Some(from) = segment.sent else { break };
            let room = Lsn(seen.0 + UNCHECKED_WAL_MAX).bytes_since(from.at) as usize;
            let wal = segment.read(from.at, &mut buffer[..size.min(room)])?;
            let advance = from.advance(wal);
            let whole = &wal[..advance.to.at.bytes_since(from.at) as usize];
            let is_cut = advance.needs_more && wal.len() == size;
            if !whole.is_empty() {
                if !self.aggregator.offer(self.term, seen, from.at, whole) {
                    continue;
                }
                segment.sent = Some(advance.to);
            } else if from.at < seen && !(is_cut && size < most) {
                // The WAL sender has passed a record that is too long, or the end of the segment.
                segment.sent = None;
            }
            if !is_cut || whole.is_empty() && size == most {
                break;
            }
            size = most;
        }
        Ok(())
    }

    /// The last boundary in the flushed part of the last page, if a record lies within that.
    fn boundary_before(
        &self,
        segment: &Segment,
        flushed: Lsn,
        buffer: &mut [u8],
    ) -> io::Result<Option<Boundary>> {
        let last = flushed.0.saturating_sub(1);
        let page = Lsn(last - last % WAL_PAGE_BYTES);
        if flushed <= self.fork || page.0 - page.0 % self.segment_bytes != segment.begin {
            return Ok(None);
        }
        let wal = segment.read(page, &mut buffer[..flushed.bytes_since(page) as usize])?;
        Ok(Boundary::last_in(wal, page.max(self.fork), self.segment_bytes))
    }
}

impl Segment {
    /// Reads what the kernel has in memory. The rest was not written lately, and reading it would
    /// make this thread wait for the disk.
    fn read<'a>(&self, from: Lsn, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
        let offset = from.0 - self.begin;
        let parts = &mut [IoSliceMut::new(buffer)];
        let length = match rustix::io::preadv2(&self.file, parts, offset, ReadWriteFlags::NOWAIT) {
            Err(Errno::AGAIN) => 0,
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => self.file.read_at(buffer, offset)?,
            read => read?,
        };
        Ok(&buffer[..length])
    }
}

/// Waits until any file in the directory was written to.
async fn written(writes: &AsyncFd<OwnedFd>, buffer: &mut [u8]) -> io::Result<()> {
    loop {
        let mut ready = writes.readable().await?;
        let read = rustix::io::read(writes, &mut *buffer);
        // Events that did not fit into the buffer announce themselves with the next write.
        ready.clear_ready();
        match read {
            Err(Errno::AGAIN) => {}
            read => return Ok(read.map(drop)?),
        }
    }
}
