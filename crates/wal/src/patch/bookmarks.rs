//! Rule 1: the checkpoints from which a patched node may replay.
//!
//! A standby writes a checkpoint's pages long after the checkpoint's record. They may then hold hints
//! about commits after the fork, and no WAL names such pages.

use quorate_core::Lsn;

use crate::ControlFile;
use crate::limits::BOOKMARKS_MAX;
use crate::reader::field;

/// A control file, and the end of the node's WAL when its checkpoint was complete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bookmark {
    /// The file.
    pub control: ControlFile,
    /// The pages that the checkpoint wrote reflect no later WAL.
    pub position: Lsn,
}

impl Bookmark {
    /// `seen` is the end of the server's WAL, if that was read after the file. A primary needs none,
    /// because it writes the checkpoint's record after its pages.
    pub fn of(control: ControlFile, seen: Option<Lsn>) -> Option<Self> {
        let (_, known) = control.known_end();
        let position = if control.is_own_checkpoint() { known } else { known.max(seen?) };
        (!control.is_in_backup()).then_some(Self { control, position })
    }
}

/// A node's last bookmarks, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bookmarks(Vec<Bookmark>);

impl Bookmarks {
    /// Reads control files with their positions, and a checksum. A damaged file has no bookmarks.
    pub fn parse(file: &[u8]) -> Self {
        let one = |bytes: &[u8]| {
            let position = Lsn(u64::from_le_bytes(field(bytes, ControlFile::BYTES)?));
            Some(Bookmark { control: ControlFile::parse(bytes)?, position })
        };
        match file.split_last_chunk() {
            Some((all, checksum)) if *checksum == crc32c::crc32c(all).to_le_bytes() => {
                Self(all.chunks(ControlFile::BYTES + 8).filter_map(one).collect())
            }
            _ => Self::default(),
        }
    }

    /// The file's content.
    pub fn encode(&self) -> Vec<u8> {
        let mut file = Vec::new();
        for bookmark in &self.0 {
            file.extend(bookmark.control.bytes());
            file.extend(bookmark.position.0.to_le_bytes());
        }
        file.extend(crc32c::crc32c(&file).to_le_bytes());
        file
    }

    /// Whether this file's checkpoint has a bookmark.
    pub fn has(&self, control: &ControlFile) -> bool {
        self.0.iter().any(|it| it.control.checkpoint() == control.checkpoint())
    }

    /// Adds a bookmark, unless its checkpoint has one.
    pub fn add(&mut self, bookmark: Bookmark) {
        if !self.has(&bookmark.control) {
            self.0.push(bookmark);
            self.0.drain(..self.0.len().saturating_sub(BOOKMARKS_MAX));
        }
    }

    /// The newest one that knows nothing after the fork, for a server with this control file.
    pub fn before(&self, fork: Lsn, present: &ControlFile) -> Option<&Bookmark> {
        self.0.iter().rfind(|it| {
            it.position <= fork
                && it.control.is_like(present)
                && it.control.checkpoint() <= present.checkpoint()
        })
    }
}
