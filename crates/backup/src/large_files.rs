//! Notes where the large files of a tar file lie while it is stored. A frame begins after each of them, so
//! that a restore can leave them out without reading them.

use serde::{Deserialize, Serialize};

use crate::Error;
use crate::codec::Offset;
use crate::contents::TAR_BLOCK;
use crate::frames::FramePacker;
use crate::limits::LARGE_FILE_BYTES;

/// A large file in a tar file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LargeFile {
    /// As the tar file names it.
    pub(crate) path: String,
    /// The position of its header.
    pub(crate) begin: u64,
    /// The frame that begins with the next header.
    pub(crate) after: Offset,
}

/// Compresses one tar file.
pub(crate) struct TarPacker {
    packer: FramePacker,
    /// The bytes so far.
    at: u64,
    /// The beginning of the header that is being read.
    header: Vec<u8>,
    /// Where the present entry ends.
    end: u64,
    /// The present entry's path and position, if it is large.
    large: Option<(String, u64)>,
    /// Each with the number of its last frame, whose end is not known yet.
    found: Vec<(LargeFile, usize)>,
}

impl TarPacker {
    /// Content that is no tar file is only compressed.
    pub(crate) fn new(packer: FramePacker, is_tar: bool) -> Self {
        let end = if is_tar { 0 } else { u64::MAX };
        Self { packer, at: 0, header: Vec::new(), end, large: None, found: Vec::new() }
    }

    pub(crate) fn write(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while !bytes.is_empty() {
            let in_header = self.at >= self.end;
            let wanted = if in_header { self.end + TAR_BLOCK } else { self.end } - self.at;
            let part;
            (part, bytes) = bytes.split_at(wanted.min(bytes.len() as u64) as usize);
            self.packer.write(part)?;
            self.at += part.len() as u64;
            if in_header {
                self.read_header(part);
            } else if let Some((path, begin)) = self.large.take_if(|_| self.at == self.end) {
                let after = Offset { stored: 0, content: self.at };
                self.found.push((LargeFile { path, begin, after }, self.packer.end_frame()?));
            }
        }
        Ok(())
    }

    /// The zeros at the end have no size, and count as entries without content.
    fn read_header(&mut self, part: &[u8]) {
        self.header.extend_from_slice(part);
        if self.header.len() as u64 == TAR_BLOCK {
            let header = tar::Header::from_byte_slice(&self.header);
            let size = header.entry_size().unwrap_or(0);
            let path = || (String::from_utf8_lossy(&header.path_bytes()).into_owned(), self.end);
            self.large = (size >= LARGE_FILE_BYTES).then(path);
            self.end = self.at + size.next_multiple_of(TAR_BLOCK);
            self.header.clear();
        }
    }

    /// Returns the bytes that the object takes, and its large files.
    pub(crate) fn finish(self) -> Result<(u64, Vec<LargeFile>), Error> {
        let (bytes, ends) = self.packer.finish()?;
        let placed = self.found.into_iter().map(|(mut file, frame)| {
            file.after.stored = ends[frame];
            file
        });
        Ok((bytes, placed.collect()))
    }
}
