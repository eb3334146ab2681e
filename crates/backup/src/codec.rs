//! Compressed objects: zstd frames with checksums, which the program `zstd` reads as one file.
//!
//! PostgreSQL's files in a backup have many [`frames`], so that a reader can begin in the middle. Other objects
//! have one.

use std::io::{self, BufRead, BufReader, Read, Write};

use serde::{Deserialize, Serialize};
use zstd::stream::raw::{Decoder, Operation};
use zstd::stream::write;

use crate::frames::{self, FrameReader};
use crate::limits::{CHUNK, ZSTD_LEVEL};
use crate::{Error, Store, StoreError, Upload};

/// Compresses into a new object of one frame. Dropping it unfinished stores nothing.
pub(crate) struct Packer {
    encoder: write::Encoder<'static, Box<dyn Upload>>,
    place: String,
}

impl Packer {
    pub(crate) fn new(store: &dyn Store, name: &str) -> Result<Self, Error> {
        Self::of(store, name, 0)
    }

    /// For content of about this size.
    pub(crate) fn of(store: &dyn Store, name: &str, bytes: u64) -> Result<Self, Error> {
        let place = store.place(name);
        let encoder = encoder(store.upload_of(name, bytes)?).map_err(unwritten(&place))?;
        Ok(Self { encoder, place })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.encoder.write_all(bytes).map_err(unwritten(&self.place))
    }

    /// Makes the object durable; returns the bytes that it takes.
    pub(crate) fn finish(self) -> Result<u64, Error> {
        Ok(self.encoder.finish().map_err(unwritten(&self.place))?.finish()?)
    }
}

pub(crate) fn encoder<W: Write>(output: W) -> io::Result<write::Encoder<'static, W>> {
    let mut encoder = write::Encoder::new(output, ZSTD_LEVEL)?;
    encoder.include_checksum(true)?;
    Ok(encoder)
}

pub(crate) fn unwritten(place: &str) -> impl FnOnce(io::Error) -> Error {
    move |source| StoreError::Io { action: "write", place: place.to_owned(), source }.into()
}

/// A position in an object, in its compressed bytes and in its content.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offset {
    pub(crate) stored: u64,
    pub(crate) content: u64,
}

/// Decompresses an object. Reading reaches the end only if the checksums are right.
pub(crate) struct Unpacker {
    object: BufReader<Box<dyn Read + Send>>,
    decoder: Decoder<'static>,
    /// Replaces those two, after [`Self::in_parallel`].
    ahead: Option<FrameReader>,
    at: Offset,
    /// Where the frame that was read last begins.
    pub(crate) frame: Offset,
    is_frame_over: bool,
    pub(crate) place: String,
}

impl Unpacker {
    pub(crate) fn new(store: &dyn Store, name: &str) -> Result<Self, Error> {
        Self::of(store.place(name), store.read(name)?, Offset::default())
    }

    /// Reads a large object from the start of one of its frames.
    pub(crate) fn at_frame(store: &dyn Store, name: &str, frame: Offset) -> Result<Self, Error> {
        Self::of(store.place(name), store.read_from(name, frame.stored)?, frame)
    }

    fn of(place: String, object: Box<dyn Read + Send>, frame: Offset) -> Result<Self, Error> {
        let object = BufReader::with_capacity(CHUNK, object);
        let decoder = Decoder::new().map_err(|e| Error::reading(&place, e))?;
        Ok(Self { object, decoder, ahead: None, at: frame, frame, is_frame_over: false, place })
    }

    /// Reads ahead and decompresses in other threads, if the object's frames state their sizes.
    pub(crate) fn in_parallel(mut self) -> Result<Self, Error> {
        let failed = |e| Error::reading(&self.place, e);
        if frames::content_bytes(self.object.fill_buf().map_err(failed)?).is_some() {
            let nothing = BufReader::new(Box::new(io::empty()) as _);
            let object = std::mem::replace(&mut self.object, nothing);
            self.ahead = Some(FrameReader::begin(object, self.frame).map_err(failed)?);
        }
        Ok(self)
    }

    /// Fills the buffer as far as there is content; returns the number of bytes.
    pub(crate) fn fill(&mut self, buf: &mut [u8]) -> Result<usize, Error> {
        let mut filled = 0;
        while filled < buf.len() {
            match self.read(&mut buf[filled..]) {
                Ok(0) => break,
                Ok(n) => filled += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(Error::reading(&self.place, e)),
            }
        }
        Ok(filled)
    }

    pub(crate) fn damaged(&self, reason: impl Into<String>) -> Error {
        Error::Damaged { place: self.place.clone(), reason: reason.into() }
    }
}

impl Read for Unpacker {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if buf.is_empty() {
            return Ok(0);
        }
        if let Some(ahead) = &mut self.ahead {
            return ahead.read(buf).inspect(|_| self.frame = ahead.frame);
        }
        loop {
            let input = self.object.fill_buf()?;
            let is_end = input.is_empty();
            if self.is_frame_over {
                if is_end {
                    return Ok(0);
                }
                self.frame = self.at;
            }
            let step = self.decoder.run_on_buffers(input, buf)?;
            self.object.consume(step.bytes_read);
            self.at.stored += step.bytes_read as u64;
            self.at.content += step.bytes_written as u64;
            self.is_frame_over = step.remaining == 0;
            if step.bytes_written > 0 {
                return Ok(step.bytes_written);
            }
            if is_end && !self.is_frame_over {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "incomplete frame"));
            }
        }
    }
}
