//! Records how far a backup is unpacked, so that another process can continue.
//!
//! The journal is a file of JSON lines in the unfinished data directory. It is never synced, and
//! proves nothing: a restore that continues checks every earlier file against PostgreSQL's manifest,
//! and goes on at the last mark before the first one that differs.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use quorate_core::backup::BackupRecord;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::codec::Offset;
use crate::limits::JOURNAL_BYTES_MAX;

/// The journal's name in the data directory.
const FILE: &str = "quorate-unpacking";

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Line {
    /// The first line.
    Backup(Box<BackupRecord>),
    Folder(Folder),
    Mark(Mark),
}

/// A directory of the backup. The manifest lists only files.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Folder {
    pub(crate) space: Option<String>,
    pub(crate) path: OsString,
    pub(crate) mode: u32,
}

/// A place between two entries of a tar file.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) archive: String,
    /// How many files of the manifest precede it.
    pub(crate) files: u64,
    /// The start of a frame before it.
    pub(crate) frame: Offset,
    /// Its position in the tar file.
    pub(crate) entry: u64,
}

/// What need not be fetched again.
#[derive(Debug, Default)]
pub(crate) struct Done {
    pub(crate) mark: Option<Mark>,
    /// The tar files up to the mark's.
    pub(crate) archives: BTreeSet<String>,
    pub(crate) folders: Vec<Folder>,
}

pub(crate) struct Journal {
    path: PathBuf,
    file: File,
}

impl Journal {
    /// Whether a directory has the journal of this backup.
    pub(crate) fn is_of(data: &Path, backup: &BackupRecord) -> bool {
        let first = lines(&data.join(FILE)).next();
        matches!(first, Some((Line::Backup(noted), _)) if *noted == *backup)
    }

    /// Opens the journal of a directory, or begins it.
    pub(crate) fn open(data: &Path, backup: &BackupRecord) -> Result<Self, Error> {
        let path = data.join(FILE);
        let is_new = !path.exists();
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(&path);
        let mut this = Self { file: file.map_err(Error::io("create", &path))?, path };
        if is_new {
            this.add(&Line::Backup(Box::new(backup.clone())))?;
        }
        Ok(this)
    }

    pub(crate) fn add(&mut self, line: &Line) -> Result<(), Error> {
        let text = serde_json::to_string(line).map_err(std::io::Error::from);
        let written = text.and_then(|text| self.file.write_all((text + "\n").as_bytes()));
        written.map_err(Error::io("write", &self.path))
    }

    /// Forgets all after the last mark that only intact files precede.
    pub(crate) fn rewind(&mut self, intact_files: u64) -> Result<Done, Error> {
        let (mut done, mut folders, mut read, mut kept) = (Done::default(), Vec::new(), 0, 0);
        for (line, bytes) in lines(&self.path) {
            read += bytes;
            match line {
                Line::Backup(_) => kept = read,
                Line::Folder(folder) => folders.push(folder),
                Line::Mark(mark) if mark.files > intact_files => break,
                Line::Mark(mark) => {
                    done.folders.append(&mut folders);
                    done.archives.insert(mark.archive.clone());
                    (done.mark, kept) = (Some(mark), read);
                }
            }
        }
        self.file.set_len(kept).map_err(Error::io("write", &self.path))?;
        Ok(done)
    }

    pub(crate) fn remove(self) -> Result<(), Error> {
        std::fs::remove_file(&self.path).map_err(Error::io("remove", &self.path))
    }
}

/// The lines before the first torn one, each with its length.
fn lines(path: &Path) -> impl Iterator<Item = (Line, u64)> + use<> {
    let mut file = File::open(path).ok().map(|file| BufReader::new(file.take(JOURNAL_BYTES_MAX)));
    std::iter::from_fn(move || {
        let mut text = String::new();
        file.as_mut()?.read_line(&mut text).ok()?;
        Some((serde_json::from_str(text.strip_suffix('\n')?).ok()?, text.len() as u64))
    })
}
