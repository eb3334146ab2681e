//! Writes PostgreSQL's log file on a thread of its own, so that a slow or full disk holds neither
//! PostgreSQL nor answers. What the file does not take is dropped, and a line in the file says so.

use std::fs::File;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use crate::base::limits::{LOG_FLUSH_MAX, LOG_QUEUE_BYTES_MAX};

/// The queue before the log file. Dropping it ends the thread.
#[derive(Debug)]
pub(crate) struct LogWriter(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    file: Option<Arc<File>>,
    bytes: Vec<u8>,
    /// The number of bytes after these that found no room.
    dropped: usize,
    is_writing: bool,
    is_closed: bool,
}

impl LogWriter {
    pub(crate) fn start() -> io::Result<Self> {
        let shared = Arc::<Shared>::default();
        let writer = Arc::clone(&shared);
        let write = quorate_tasks::thread("log-writer", move || writer.run());
        std::thread::Builder::new().name("log-writer".to_owned()).spawn(write)?;
        Ok(Self(shared))
    }

    /// Writes to this file from now on.
    pub(crate) fn write_to(&self, file: File) {
        let former = self.0.lock().file.replace(Arc::new(file));
        // Closing a file may wait for its disk, so the queue is not locked meanwhile.
        drop(former);
    }

    /// Queues bytes. Never waits for the disk.
    pub(crate) fn append(&self, bytes: &[u8]) {
        let mut queue = self.0.lock();
        if queue.dropped > 0 || queue.bytes.len() + bytes.len() > LOG_QUEUE_BYTES_MAX {
            queue.dropped += bytes.len();
        } else {
            queue.bytes.extend_from_slice(bytes);
        }
        self.0.changed.notify_all();
    }

    /// Waits until the file has all queued bytes, for at most [`LOG_FLUSH_MAX`].
    pub(crate) fn flush(&self) {
        let is_busy = |queue: &mut Queue| queue.is_writing || !queue.bytes.is_empty();
        drop(self.0.changed.wait_timeout_while(self.0.lock(), LOG_FLUSH_MAX, is_busy));
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        self.0.lock().is_closed = true;
        self.0.changed.notify_all();
    }
}

impl Shared {
    fn run(&self) {
        let mut missing = 0;
        loop {
            let is_idle = |queue: &mut Queue| queue.bytes.is_empty() && !queue.is_closed;
            let queue = self.changed.wait_while(self.lock(), is_idle);
            let mut queue = queue.unwrap_or_else(PoisonError::into_inner);
            if queue.bytes.is_empty() {
                return;
            }
            queue.is_writing = true;
            let bytes = std::mem::take(&mut queue.bytes);
            missing += std::mem::take(&mut queue.dropped);
            let file = queue.file.clone();
            drop(queue);
            if let Some(file) = file {
                missing = write(&file, &bytes, missing);
            }
            self.lock().is_writing = false;
            self.changed.notify_all();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes bytes, and reports the `missing` ones. Returns how many remain to be reported.
fn write(mut file: &File, bytes: &[u8], missing: usize) -> usize {
    if file.write_all(bytes).is_err() {
        return missing + bytes.len();
    }
    if missing == 0 {
        return 0;
    }
    let gap = format!("\nquorate: up to {missing} bytes are missing: the disk was full or slow\n");
    file.write_all(gap.as_bytes()).map_or(missing, |()| 0)
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;

    use super::*;

    #[test]
    fn a_file_that_hangs_holds_nobody_and_reports_its_gap() {
        let (unread, file) = io::pipe().unwrap();
        let writer = LogWriter::start().unwrap();
        writer.write_to(File::from(OwnedFd::from(file)));
        let part = vec![b'x'; LOG_QUEUE_BYTES_MAX];
        for _ in 0..4 {
            writer.append(&part);
        }
        drop(writer);
        let written = io::read_to_string(unread).unwrap();
        assert!(written.len() < 3 * LOG_QUEUE_BYTES_MAX);
        assert!(written.contains("bytes are missing: the disk was full or slow\n"));
    }
}
