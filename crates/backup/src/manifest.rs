//! PostgreSQL's manifest of a backup: each file with its size and checksum, in the order in which they were sent.
//!
//! The manifest is streamed along with the files, so its length does not matter. PostgreSQL writes
//! JSON with one line for each file, and the last line has a checksum of all lines before.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use serde::Deserialize;
use sha2::{Digest, Sha256};

use crate::codec::Unpacker;
use crate::limits::MANIFEST_LINE_MAX;
use crate::{Error, Store};

/// A file of the backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Listed {
    /// Relative to the data directory; tablespaces are below `pg_tblspc`.
    pub(crate) path: PathBuf,
    pub(crate) size: u64,
    /// CRC-32C, unless the backup was taken without checksums.
    pub(crate) checksum: Option<u32>,
}

#[derive(Deserialize)]
struct Line {
    #[serde(rename = "Path")]
    path: Option<String>,
    /// Hexadecimal digits, where the path is not UTF-8.
    #[serde(rename = "Encoded-Path")]
    encoded: Option<String>,
    #[serde(rename = "Size")]
    size: u64,
    #[serde(rename = "Checksum-Algorithm")]
    algorithm: Option<String>,
    #[serde(rename = "Checksum")]
    checksum: Option<String>,
}

/// The manifest's last line.
#[derive(Deserialize)]
struct End {
    #[serde(rename = "Manifest-Checksum")]
    checksum: String,
}

pub(crate) struct Manifest {
    lines: BufReader<Unpacker>,
    sum: Sha256,
    /// The next file; `None` after the last one.
    next: Option<Listed>,
    /// A copy for the restored server.
    copy: Option<(PathBuf, File)>,
}

impl Manifest {
    pub(crate) fn open(
        store: &dyn Store,
        name: &str,
        copy: Option<(PathBuf, File)>,
    ) -> Result<Self, Error> {
        let lines = BufReader::new(Unpacker::new(store, name)?);
        let mut this = Self { lines, sum: Sha256::new(), next: None, copy };
        this.next = this.read()?;
        Ok(this)
    }

    pub(crate) fn peek(&self) -> Option<&Listed> {
        self.next.as_ref()
    }

    /// Takes the next file.
    pub(crate) fn take(&mut self) -> Result<Option<Listed>, Error> {
        match self.next {
            None => Ok(None),
            Some(_) => {
                let following = self.read()?;
                Ok(std::mem::replace(&mut self.next, following))
            }
        }
    }

    fn damaged(&self, reason: impl Into<String>) -> Error {
        self.lines.get_ref().damaged(reason)
    }

    /// Reads up to the next file, or to the end.
    fn read(&mut self) -> Result<Option<Listed>, Error> {
        let mut line = Vec::new();
        loop {
            line.clear();
            let read = (&mut self.lines).take(MANIFEST_LINE_MAX).read_until(b'\n', &mut line);
            read.map_err(|e| Error::reading(&self.lines.get_ref().place, e))?;
            if !line.ends_with(b"\n") {
                return Err(self.damaged("the manifest ends before its checksum"));
            }
            if let Some((path, copy)) = &mut self.copy {
                copy.write_all(&line).map_err(Error::io("write", path))?;
            }
            if line.starts_with(b"\"Manifest-Checksum\"") {
                return self.end(&line).map(|()| None);
            }
            self.sum.update(&line);
            if line.starts_with(b"{ \"Path\"") || line.starts_with(b"{ \"Encoded-Path\"") {
                let text = line.trim_ascii_end();
                let text = text.strip_suffix(b",").unwrap_or(text);
                let parsed = serde_json::from_slice(text).ok().and_then(Listed::of);
                return parsed.map(Some).ok_or_else(|| {
                    self.damaged(format!("invalid line {}", String::from_utf8_lossy(text)))
                });
            }
        }
    }

    fn end(&mut self, line: &[u8]) -> Result<(), Error> {
        let sum = std::mem::take(&mut self.sum).finalize();
        let sum: String = sum.iter().map(|byte| format!("{byte:02x}")).collect();
        let object = [b"{", line].concat();
        match serde_json::from_slice::<End>(&object) {
            Ok(end) if end.checksum == sum => {}
            _ => return Err(self.damaged("the checksum is wrong")),
        }
        // The object's own checksum follows the manifest's.
        let rest = std::io::copy(&mut self.lines, &mut std::io::sink());
        rest.map(drop).map_err(|e| Error::reading(&self.lines.get_ref().place, e))
    }
}

impl Listed {
    fn of(line: Line) -> Option<Self> {
        let path = match (line.path, line.encoded) {
            (Some(path), _) => OsString::from(path),
            (None, Some(digits)) => OsString::from_vec(hex(&digits)?),
            (None, None) => return None,
        };
        let checksum = match (line.algorithm.as_deref(), line.checksum) {
            // PostgreSQL writes the number's bytes as they are in memory.
            (Some("CRC32C"), Some(digits)) => {
                Some(u32::from_ne_bytes(hex(&digits)?.try_into().ok()?))
            }
            (None, None) => None,
            _ => return None,
        };
        Some(Self { path: path.into(), size: line.size, checksum })
    }
}

fn hex(digits: &str) -> Option<Vec<u8>> {
    let pair = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    (0..digits.len()).step_by(2).map(pair).collect()
}
