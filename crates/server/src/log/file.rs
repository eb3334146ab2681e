//! Keeps a copy of the recent log in the node's directory, for `quorate logs` and `quorate report`.
//! Standard error may lead anywhere, and a copy in memory would end with the crash that it explains.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::panic::PanicHookInfo;
use std::path::PathBuf;
use std::sync::OnceLock;

use anyhow::{Context, Result};
use quorate_agent::node::wall_millis;
use quorate_core::state::WallMillis;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{self, Layer};

use super::outline::Texts;
use super::queue::Queue;

/// Size at which the file replaces the one older file: about 15,000 records.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The file has its own queue, so that it and standard error cannot block each other.
static QUEUE: OnceLock<Queue> = OnceLock::new();

/// A line of the file, as JSON.
#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    pub at: WallMillis,
    pub text: String,
    /// The part of the text that a bug report may hold, and its place in the source code.
    pub outline: String,
}

/// Copies all records to this file from now on. The caller has locked the node's directory.
pub(crate) fn keep_in(path: PathBuf) -> Result<()> {
    let report = |lines| {
        keep_text(format_args!("WARN {lines} lines are missing: the disk was full or slow"))
    };
    let queue = Queue::start(Rotating { path, file: None }, report)
        .context("cannot start the log file's thread")?;
    QUEUE.get_or_init(|| queue);
    Ok(())
}

/// Copies the error that ends the node.
pub(crate) fn keep_last_error(error: &anyhow::Error) {
    keep_text(format_args!("ERROR the node has ended: {error:#}"));
}

pub(super) fn keep_panic(info: &PanicHookInfo<'_>) {
    keep(Texts::of(format_args!("ERROR {info}")), info.location().map(|it| (it.file(), it.line())));
}

pub(super) fn flush() {
    if let Some(queue) = QUEUE.get() {
        Queue::flush(queue);
    }
}

/// The layer that copies records.
pub(super) struct ToFile;

impl<S: Subscriber> Layer<S> for ToFile {
    fn on_event(&self, event: &Event<'_>, _: layer::Context<'_, S>) {
        let about = event.metadata();
        // PostgreSQL's repeated lines are in its own file already.
        if about.target() != "postgresql" {
            let mut texts = Texts::of(format_args!("{}", about.level().as_str()));
            event.record(&mut texts);
            keep(texts, about.file().zip(about.line()));
        }
    }
}

fn keep_text(text: fmt::Arguments<'_>) {
    keep(Texts::of(text), None);
}

fn keep(Texts { text, mut outline }: Texts, place: Option<(&str, u32)>) {
    outline.extend(place.map(|(file, line)| format!(" ({file}:{line})")));
    let line = serde_json::to_string(&Record { at: wall_millis(), text, outline });
    if let (Some(queue), Ok(line)) = (QUEUE.get(), line) {
        queue.push((line + "\n").as_bytes());
    }
}

/// Takes one line with each write.
struct Rotating {
    path: PathBuf,
    file: Option<File>,
}

impl Rotating {
    fn open(&self) -> io::Result<File> {
        // If Quorate runs as root, a link of the directory's owner must not lead to another file.
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
        let mut file = File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .custom_flags(flags)
            .open(&self.path)?;
        if file.metadata()?.len() > 0 {
            // A crash or a full disk may have left half a line.
            file.write_all(b"\n")?;
        } else if let Some(Ok(dir)) = self.path.parent().map(fs::metadata) {
            // The directory's owner may run the node next time.
            let _ = fchown(&file, Some(dir.uid()), Some(dir.gid()));
        }
        Ok(file)
    }
}

impl Write for Rotating {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let exists = |file: &File| file.metadata().is_ok_and(|it| it.nlink() > 0);
        let mut file = self.file.take().filter(exists).map_or_else(|| self.open(), Ok)?;
        if file.metadata()?.len() >= FILE_BYTES_MAX {
            fs::rename(&self.path, self.path.with_extension("log.1"))?;
            file = self.open()?;
        }
        file.write_all(line)?;
        self.file = Some(file);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_survives_half_a_line_and_its_removal_and_stays_small() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("quorate.log");
        fs::write(&path, "hal").unwrap();
        let mut log = Rotating { path: path.clone(), file: None };
        for expected in ["hal\none\n", "one\n"] {
            log.write_all(b"one\n").unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), expected);
            fs::remove_file(&path).unwrap();
        }
        (0..20).for_each(|_| log.write_all(&vec![b'x'; 1 << 20]).unwrap());
        let sizes = fs::read_dir(&dir).unwrap().map(|it| it.unwrap().metadata().unwrap().len());
        assert_eq!(Vec::from_iter(sizes), [FILE_BYTES_MAX; 2]);
    }
}
