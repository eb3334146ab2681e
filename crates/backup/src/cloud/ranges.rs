//! Reads a large object with several requests at once, and returns its bytes in their order.

use std::collections::VecDeque;
use std::io::{self, Cursor, Read};
use std::panic::resume_unwind;
use std::thread::{self, JoinHandle};

use super::download::Download;
use crate::limits::{RANGE_BYTES, RANGES_AT_ONCE};

/// A sliding window of ranges. After a drop, each thread ends with its range.
pub(super) struct Ranges {
    current: Cursor<Vec<u8>>,
    fetching: VecDeque<JoinHandle<io::Result<Vec<u8>>>>,
    /// The bytes after the window.
    rest: Download,
    /// A read after a failure must not skip the failed range.
    has_failed: bool,
}

impl Ranges {
    pub(super) fn new(rest: Download) -> Self {
        Self { current: Cursor::default(), fetching: VecDeque::new(), rest, has_failed: false }
    }

    /// Fills the window, and waits for its first range.
    fn advance(&mut self) -> io::Result<()> {
        let mut used = std::mem::take(&mut self.current).into_inner();
        while self.fetching.len() < RANGES_AT_ONCE && self.rest.left() > 0 {
            let (mut range, mut bytes) =
                (self.rest.split_to(RANGE_BYTES), std::mem::take(&mut used));
            bytes.resize(range.left() as usize, 0);
            let fetch = move || range.read_exact(&mut bytes).map(|()| bytes);
            let thread = thread::Builder::new().name("archive-get".to_owned());
            self.fetching.push_back(thread.spawn(fetch)?);
        }
        if let Some(first) = self.fetching.pop_front() {
            self.current = Cursor::new(first.join().unwrap_or_else(|panic| resume_unwind(panic))?);
        }
        Ok(())
    }
}

impl Read for Ranges {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.has_failed {
            return Err(rustix::io::Errno::IO.into());
        }
        if self.current.position() == self.current.get_ref().len() as u64 {
            self.advance().inspect_err(|_| self.has_failed = true)?;
        }
        self.current.read(buf)
    }
}
