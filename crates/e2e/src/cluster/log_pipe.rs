//! A pipe between a node and its log file, whose reader can stall as a container's log driver does.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result};
use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat};

use super::Node;
use crate::limits;

/// Fills a blocked pipe, and never reaches the file.
const FILLER: u8 = 0;

/// The reading end. A thread copies from it until the last clone is dropped.
#[derive(Debug, Clone)]
pub struct LogValve {
    pub(super) path: PathBuf,
    pipe: Arc<Mutex<File>>,
}

impl LogValve {
    pub(super) fn before(log: &Path) -> Result<Self> {
        let path = log.with_extension("pipe");
        let mode = Mode::from_raw_mode(0o600);
        mknodat(CWD, &path, FileType::Fifo, mode, 0).context("cannot make a pipe")?;
        let nonblock = OFlags::NONBLOCK.bits().cast_signed();
        let pipe = File::options().read(true).write(true).custom_flags(nonblock).open(&path)?;
        let pipe = Arc::new(Mutex::new(pipe));
        let (source, mut file) = (Arc::downgrade(&pipe), File::create(log)?);
        std::thread::spawn(move || {
            while let Some(pipe) = source.upgrade() {
                let mut bytes = Vec::new();
                // It ends with an error as soon as the pipe is empty.
                let _ = pipe.lock().unwrap_or_else(PoisonError::into_inner).read_to_end(&mut bytes);
                bytes.retain(|byte| *byte != FILLER);
                let _ = file.write_all(&bytes);
                std::thread::sleep(limits::POLL);
            }
        });
        Ok(Self { path, pipe })
    }

    /// Fills the pipe to its last byte. The node's writes wait until the result is dropped.
    #[must_use]
    pub fn block(&self) -> impl Sized {
        let mut pipe = self.pipe.lock().unwrap_or_else(PoisonError::into_inner);
        while pipe.write_all(&[FILLER; 512]).is_ok() {}
        while pipe.write_all(&[FILLER]).is_ok() {}
        pipe
    }
}

impl Node {
    /// The valve of its log, in a cluster with [piped logs](super::Builder::piped_logs).
    pub fn log_valve(&self) -> Option<LogValve> {
        self.valve.clone()
    }
}
