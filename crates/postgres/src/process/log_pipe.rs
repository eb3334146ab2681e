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

use crate::base::User;
use crate::base::limits::LOG_PIPE_BYTES;
use crate::process::crashes::Crashes;
use crate::process::log_writer::LogWriter;
use crate::process::recent_log::RecentLog;
use crate::process::suspect_pages::SuspectPages;

/// What that prefix has for a cancelled wait, and for a terminated one. Other messages share these
/// SQLSTATEs, and cause false alarms.
const MARKS: [&[u8; MARK_LEN]; 2] = [b" 01000 [", b" 57P01 ["];
const MARK_LEN: usize = 8;
/// The end of the time in `%m`, before the name of its zone. Each `0` stands for a digit.
const SECONDS: &[u8] = b":00.000 ";
/// Most bytes of `%m`: PostgreSQL's `FORMATTED_TS_LEN`.
const TIME_LEN_MAX: usize = 128;
/// Bytes of earlier reads that a search needs.
const KEPT: usize = TIME_LEN_MAX + MARK_LEN - 1;

/// The reading end of the pipe.
#[derive(Debug)]
pub(crate) struct LogPipe {
    pipe: OwnedFd,
    /// The last [`KEPT`] bytes that were read, and room for all that the pipe can hold.
    buffer: Mutex<Box<[u8]>>,
    /// Bytes may have left the pipe without being searched yet.
    is_reading: AtomicBool,
    alarms: AtomicU64,
    pub(crate) crashes: Crashes,
    pub(crate) suspect_pages: SuspectPages,
    pub(crate) recent: RecentLog,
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
        let buffer = vec![0; KEPT + fcntl_getpipe_size(&pipe)?];
        let log = Self {
            pipe,
            buffer: Mutex::new(buffer.into()),
            is_reading: AtomicBool::new(false),
            alarms: AtomicU64::new(0),
            crashes: Crashes::default(),
            suspect_pages: SuspectPages::default(),
            recent: RecentLog::default(),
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
        self.is_reading.store(true, Ordering::SeqCst);
        let read = rustix::io::retry_on_intr(|| rustix::io::read(&self.pipe, &mut buffer[KEPT..]));
        let len = read.unwrap_or(0);
        // In a full pipe, other processes' lines can cut a long message anywhere, even in its mark.
        // The kernel fills at least half of a pipe's pages on average.
        let may_be_torn = len >= (buffer.len() - KEPT) / 4;
        let has_failed = read.is_err_and(|error| error != Errno::AGAIN);
        if may_be_torn || has_failed || has_mark(&buffer[..KEPT + len]) {
            self.alarms.fetch_add(1, Ordering::SeqCst);
        }
        self.is_reading.store(false, Ordering::SeqCst);
        let new = &buffer[KEPT..KEPT + len];
        self.crashes.search(new);
        self.suspect_pages.search(new);
        self.recent.append(new);
        self.writer.append(new);
        buffer.copy_within(len..len + KEPT, 0);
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
    bytes.windows(KEPT + 1).any(|part| {
        let (before, mark) = part.split_at(TIME_LEN_MAX);
        mark[MARK_LEN - 1] == b'[' && is_mark(mark) && ends_with_time(before)
    })
}

/// Whether a time precedes a mark, without the `[pid] ` of a prefix in between. Otherwise the mark is
/// part of a message, which may quote a client's text.
fn ends_with_time(bytes: &[u8]) -> bool {
    let fits =
        |(byte, wanted): (&u8, &u8)| byte == wanted || *wanted == b'0' && byte.is_ascii_digit();
    let time = bytes.windows(SECONDS.len()).rposition(|part| part.iter().zip(SECONDS).all(fits));
    let ends_pid = |part: &[u8]| matches!(part, [b'0'..=b'9', b']', b' ']);
    time.is_some_and(|at| !bytes[at..].windows(3).any(ends_pid))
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
    fn a_mark_in_a_clients_text_is_no_alarm() {
        let (log, input) = LogPipe::new().unwrap();
        let mut input = File::from(input);
        let error = b"12:00:00.000 UTC 22P02 [7] client backend ERROR:  zip 01000 [x]\n\t 57P01 [";
        input.write_all(error).unwrap();
        assert_eq!(alarms(&log), 0);
        for (count, zone) in (1..).zip(["UTC", "+0545", "A B", ""]) {
            write!(input, "2027-01-02 12:00:59.987 {zone} 01000 [7] client").unwrap();
            assert_eq!(alarms(&log), count, "{zone}");
        }
    }

    #[test]
    fn a_blocked_file_holds_neither_the_server_nor_alarms() {
        let (log, input) = LogPipe::start(None).unwrap();
        let (_unread, file) = rustix::pipe::pipe().unwrap();
        log.writer.write_to(file.into());
        let mut input = File::from(input);
        input.write_all(&vec![b'x'; 3 * crate::base::limits::LOG_QUEUE_BYTES_MAX]).unwrap();
        let before = alarms(&log);
        input.write_all(WARNING).unwrap();
        assert_eq!(alarms(&log), before + 1);
    }

    #[test]
    fn a_panic_is_known_before_the_file_has_it_and_only_after_its_mark() {
        use crate::process::exit_reason::is_record_to_blame;
        let (log, input) = LogPipe::new().unwrap();
        log.writer.write_to(File::options().write(true).open("/dev/full").unwrap());
        let before = log.recent.end();
        let panic = b"2027-01-03 06:49:58.1 UTC XX000 [7] startup PANIC:  invalid lp\n";
        File::from(input).write_all(panic).unwrap();
        log.drain();
        assert!(is_record_to_blame(&log.recent, before));
        assert!(!is_record_to_blame(&log.recent, log.recent.end()));
    }

    #[test]
    fn a_pipe_that_was_full_is_an_alarm() {
        let (log, input) = LogPipe::new().unwrap();
        fcntl_setfl(&input, OFlags::NONBLOCK).unwrap();
        while rustix::io::write(&input, &[b'x'; 2049]).is_ok() {}
        assert_eq!(alarms(&log), 1);
    }
}
