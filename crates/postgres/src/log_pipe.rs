//! Reads PostgreSQL's log from a pipe, and counts the warnings about commits whose wait for standbys
//! has ended early.
//!
//! ```text
//!   PostgreSQL ──stderr──▶ pipe ──▶ search ──▶ queue ──▶ log file
//!                           ▲          │
//!              the gate: "unread?"     └──▶ alarms
//! ```
//!
//! `SyncRepWaitForLSN` logs its warning before the commit becomes visible. So whoever has an answer
//! of PostgreSQL, and then finds the pipe empty, has counted every such commit that the answer shows.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::io::Errno;
use rustix::pipe::{PipeFlags, fcntl_getpipe_size, fcntl_setpipe_size, pipe_with};

use crate::User;
use crate::crashes::Crashes;
use crate::limits::LOG_PIPE_BYTES;
use crate::log_writer::LogWriter;

/// PostgreSQL's `log_line_prefix`. It has the SQLSTATE, which no language translates.
pub(crate) const LINE_PREFIX: &str = "%m %e [%p] %b %q%u@%d %a ";

/// What that prefix has for a cancelled wait, and for a terminated one. Other messages share these
/// SQLSTATEs, and cause false alarms.
const MARKS: [&[u8; MARK_LEN]; 2] = [b" 01000 [", b" 57P01 ["];
const MARK_LEN: usize = 8;

/// The reading end of the pipe.
#[derive(Debug)]
pub(crate) struct LogPipe {
    pipe: OwnedFd,
    /// The last [`MARK_LEN`] - 1 bytes that were read, and room for all that the pipe can hold.
    buffer: Mutex<Box<[u8]>>,
    /// Bytes may have left the pipe without being searched yet.
    is_reading: AtomicBool,
    alarms: AtomicU64,
    pub(crate) crashes: Crashes,
    pub(crate) writer: LogWriter,
}

impl LogPipe {
    /// Makes the pipe, and returns its writing end, too. A thread reads until that end is closed.
    pub(crate) fn start(owner: Option<&User>) -> io::Result<(Arc<Self>, OwnedFd)> {
        let (log, input) = Self::new()?;
        if let Some(owner) = owner {
            // An `archive_command` may open /dev/stderr.
            std::os::unix::fs::fchown(&input, Some(owner.uid), Some(owner.gid))?;
        }
        let log = Arc::new(log);
        let reader = Arc::clone(&log);
        let read = quorate_tasks::thread("log-pipe", move || reader.follow());
        std::thread::Builder::new().name("log-pipe".to_owned()).spawn(read)?;
        Ok((log, input))
    }

    fn new() -> io::Result<(Self, OwnedFd)> {
        let (pipe, input) = pipe_with(PipeFlags::CLOEXEC)?;
        fcntl_setfl(&pipe, OFlags::NONBLOCK)?;
        // The system may allow less.
        let _ = fcntl_setpipe_size(&pipe, LOG_PIPE_BYTES);
        let buffer = vec![0; MARK_LEN - 1 + fcntl_getpipe_size(&pipe)?];
        let log = Self {
            pipe,
            buffer: Mutex::new(buffer.into()),
            is_reading: AtomicBool::new(false),
            alarms: AtomicU64::new(0),
            crashes: Crashes::default(),
            writer: LogWriter::start()?,
        };
        Ok((log, input))
    }

    /// The number of alarms so far. `is_readable`: what `poll` has just reported for this pipe.
    #[inline]
    pub(crate) fn alarms(&self, is_readable: bool) -> u64 {
        if is_readable || self.is_reading.load(Ordering::SeqCst) {
            self.drain();
        }
        self.alarms.load(Ordering::SeqCst)
    }

    /// Takes all that the pipe holds now. Returns false once nobody can write to it.
    #[cold]
    pub(crate) fn drain(&self) -> bool {
        let mut buffer = self.buffer.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = MARK_LEN - 1;
        self.is_reading.store(true, Ordering::SeqCst);
        let read = rustix::io::retry_on_intr(|| rustix::io::read(&self.pipe, &mut buffer[kept..]));
        let len = read.unwrap_or(0);
        // In a full pipe, other processes' lines can cut a long message anywhere, even in its mark.
        // The kernel fills at least half of a pipe's pages on average.
        let may_be_torn = len >= buffer.len() / 4;
        let has_failed = read.is_err_and(|error| error != Errno::AGAIN);
        if may_be_torn || has_failed || has_mark(&buffer[..kept + len]) {
            self.alarms.fetch_add(1, Ordering::SeqCst);
        }
        self.is_reading.store(false, Ordering::SeqCst);
        self.crashes.search(&buffer[kept..kept + len]);
        self.writer.append(&buffer[kept..kept + len]);
        buffer.copy_within(len..len + kept, 0);
        read != Ok(0)
    }

    fn follow(&self) {
        while self.drain() {
            // After an interruption, the next read only finds nothing.
            let _ = poll(&mut [PollFd::new(&self.pipe, PollFlags::IN)], None);
        }
    }
}

impl AsFd for LogPipe {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.pipe.as_fd()
    }
}

/// A mark counts anywhere, because a line may begin in the middle of another process's line.
fn has_mark(bytes: &[u8]) -> bool {
    let is_mark = |part: &[u8]| MARKS.iter().any(|mark| part == *mark);
    bytes.windows(MARK_LEN).any(|part| part[MARK_LEN - 1] == b'[' && is_mark(part))
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write;

    use rustix::event::Timespec;

    use super::*;

    const WARNING: &[u8] = b"12:00:00.000 UTC 01000 [7] client backend WARNUNG:  storniere\n";

    fn alarms(log: &LogPipe) -> u64 {
        let ready = poll(&mut [PollFd::new(log, PollFlags::IN)], Some(&Timespec::default()));
        log.alarms(ready.unwrap() > 0)
    }

    #[test]
    fn a_warning_counts_once_wherever_a_read_ends() {
        let (log, input) = LogPipe::new().unwrap();
        let mut input = File::from(input);
        for at in 0..WARNING.len() {
            for part in [&WARNING[..at], &WARNING[at..], b"12:00:00.000 UTC 00000 [7] LOG:  no\n"] {
                input.write_all(part).unwrap();
                alarms(&log);
            }
            assert_eq!(alarms(&log), at as u64 + 1);
        }
    }

    #[test]
    fn a_warning_counts_at_once_while_the_thread_reads_and_the_disk_is_full() {
        let (log, input) = LogPipe::start(None).unwrap();
        log.writer.write_to(File::options().write(true).open("/dev/full").unwrap());
        let mut input = File::from(input);
        for written in 1..20_000 {
            input.write_all(WARNING).unwrap();
            assert_eq!(alarms(&log), written);
        }
    }

    #[test]
    fn a_pipe_that_was_full_is_an_alarm() {
        let (log, input) = LogPipe::new().unwrap();
        fcntl_setfl(&input, OFlags::NONBLOCK).unwrap();
        while rustix::io::write(&input, &[b'x'; 2049]).is_ok() {}
        assert_eq!(alarms(&log), 1);
    }
}
