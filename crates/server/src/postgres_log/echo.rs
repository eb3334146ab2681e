//! Repeats PostgreSQL's log file in Quorate's own log, because a container's output is all that its
//! engine collects.
//!
//! PostgreSQL keeps writing to the file: Quorate reads the cause of a failed start there, and a
//! pipe that nobody empties would block the server.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, bail};

/// The variable that turns this on. It is off by default, because the lines can hold rows' values.
const SWITCH: &str = "QUORATE_LOG_POSTGRES";
/// Pause between two reads of the file.
const READ_EVERY: Duration = Duration::from_millis(250);
/// Most bytes that one read repeats, so that a flood does not crowd out the node's own lines.
const READ_BYTES_MAX: u64 = 256 << 10;
/// Most bytes that may wait. Beyond that, they stay only in the file.
const BACKLOG_BYTES_MAX: u64 = 16 << 20;

/// Repeats new lines until it is dropped, and then the last ones.
pub(crate) struct Echo {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Echo {
    /// Begins at the file's present end. `None`: the environment does not ask for it.
    pub(crate) fn start(file: &Path) -> Result<Option<Self>> {
        match std::env::var(SWITCH).unwrap_or_default().as_str() {
            "true" => {}
            "false" | "" => return Ok(None),
            other => bail!("{SWITCH} is {other:?}: set it to true or false"),
        }
        let mut tail = Tail::at_end(file);
        let (stop, stopped) = mpsc::channel();
        let repeat = move || {
            while stopped.recv_timeout(READ_EVERY) == Err(RecvTimeoutError::Timeout) {
                tail.repeat();
            }
            tail.repeat();
        };
        let thread = std::thread::Builder::new().name("postgres-log".to_owned()).spawn(repeat);
        let thread = thread.context("cannot start the thread for PostgreSQL's log")?;
        Ok(Some(Self { stop, thread: Some(thread) }))
    }
}

impl Drop for Echo {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// A position in a file that grows, and that a rotation copies to `<file>.1` and truncates.
struct Tail {
    file: PathBuf,
    position: u64,
}

impl Tail {
    fn at_end(file: &Path) -> Self {
        Self { file: file.to_owned(), position: length(file) }
    }

    fn repeat(&mut self) {
        let (bytes, skipped) = self.read();
        for line in String::from_utf8_lossy(&bytes).lines() {
            tracing::info!(target: "postgresql", "postgresql: {line}");
        }
        if skipped > 0 {
            let file = self.file.display();
            tracing::warn!(bytes = skipped, %file, "PostgreSQL logs too fast: read the file");
        }
    }

    /// Returns the next whole lines, and the number of bytes that it has skipped.
    fn read(&mut self) -> (Vec<u8>, u64) {
        let end = length(&self.file);
        if end < self.position {
            let rotated = self.file.with_extension("log.1");
            let from = std::mem::take(&mut self.position);
            let bytes = read_from(&rotated, from);
            let skipped = length(&rotated).saturating_sub(from + bytes.len() as u64);
            return (bytes, skipped);
        }
        if end - self.position > BACKLOG_BYTES_MAX {
            return (Vec::new(), end - std::mem::replace(&mut self.position, end));
        }
        let mut bytes = read_from(&self.file, self.position);
        match bytes.iter().rposition(|byte| *byte == b'\n') {
            Some(last) => bytes.truncate(last + 1),
            // A line that fills a whole read is repeated in parts.
            None if bytes.len() as u64 == READ_BYTES_MAX => {}
            None => bytes.clear(),
        }
        self.position += bytes.len() as u64;
        (bytes, 0)
    }
}

fn length(file: &Path) -> u64 {
    fs::metadata(file).map_or(0, |found| found.len())
}

/// A file that cannot be read counts as empty: PostgreSQL's start reports that problem.
fn read_from(file: &Path, position: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    // If Quorate runs as root, a link of PostgreSQL's user must not put another file into the log.
    let flags = rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::NONBLOCK;
    if let Ok(mut file) = rustix::fs::open(file, flags, rustix::fs::Mode::empty()).map(File::from)
        && file.seek(SeekFrom::Start(position)).is_ok()
    {
        let _ = file.take(READ_BYTES_MAX).read_to_end(&mut bytes);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn new_lines_are_read_once_across_a_rotation_and_a_flood_is_skipped() {
        let dir = std::env::temp_dir().join(format!("quorate-echo-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let file = dir.join("postgresql.log");
        let mut server = File::options().create(true).append(true).open(&file).unwrap();
        writeln!(server, "of an earlier start").unwrap();
        let mut tail = Tail::at_end(&file);

        write!(server, "one\ntw").unwrap();
        assert_eq!(tail.read(), (b"one\n".to_vec(), 0));
        assert_eq!(tail.read(), (Vec::new(), 0));

        writeln!(server, "o").unwrap();
        fs::copy(&file, dir.join("postgresql.log.1")).unwrap();
        server.set_len(0).unwrap();
        writeln!(server, "three").unwrap();
        assert_eq!(tail.read(), (b"two\n".to_vec(), 0));
        assert_eq!(tail.read(), (b"three\n".to_vec(), 0));

        let long = vec![b'x'; READ_BYTES_MAX as usize];
        server.write_all(&long).unwrap();
        assert!(tail.read() == (long, 0), "a line without an end must not stop the reader");

        server.set_len(length(&file) + BACKLOG_BYTES_MAX + 1).unwrap();
        assert_eq!(tail.read(), (Vec::new(), BACKLOG_BYTES_MAX + 1));
        writeln!(server, "four").unwrap();
        assert_eq!(tail.read(), (b"four\n".to_vec(), 0));
        fs::remove_dir_all(dir).unwrap();
    }
}
