//! Compressed objects: zstd frames with checksums, which the program `zstd` reads as one file.
//!
//! PostgreSQL's files in a backup have many frames, so that a reader can begin in the middle. Other objects
//! have one.

use std::io::{self, BufRead, BufReader, Read, Write};

use serde::{Deserialize, Serialize};
use zstd::stream::raw::{Decoder, Operation};
use zstd::stream::write;

use crate::limits::{CHUNK, FRAME_BYTES, ZSTD_LEVEL};
use crate::{Error, Store, StoreError, Upload};

type Encoder = write::Encoder<'static, Counted>;

/// An upload, and the bytes that it has got.
struct Counted(Box<dyn Upload>, u64);

impl Write for Counted {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).inspect(|written| self.1 += *written as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Compresses into a new object. Dropping it unfinished stores nothing.
pub(crate) struct Packer {
    /// `None` after a failure between two frames.
    encoder: Option<Encoder>,
    place: String,
    /// The content of the present frame, and the most that one takes.
    in_frame: u64,
    frame_bytes: u64,
}

impl Packer {
    pub(crate) fn new(store: &dyn Store, name: &str) -> Result<Self, Error> {
        Self::of(store, name, 0)
    }

    /// For content of about this size.
    pub(crate) fn of(store: &dyn Store, name: &str, bytes: u64) -> Result<Self, Error> {
        let place = store.place(name);
        let encoder = Some(
            begin_frame(Counted(store.upload_of(name, bytes)?, 0)).map_err(unwritten(&place))?,
        );
        Ok(Self { encoder, place, in_frame: 0, frame_bytes: u64::MAX })
    }

    /// Writes many frames. Only for content that shows its own end, because an object that is cut
    /// between two frames looks whole to zstd.
    pub(crate) fn in_frames(self) -> Self {
        Self { frame_bytes: FRAME_BYTES, ..self }
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let mut write = || {
            if self.in_frame >= self.frame_bytes {
                self.encoder = Some(begin_frame(self.end_frame()?)?);
            }
            self.in_frame += bytes.len() as u64;
            self.encoder.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all(bytes)
        };
        write().map_err(unwritten(&self.place))
    }

    /// Makes the object durable; returns the bytes that it takes.
    pub(crate) fn finish(mut self) -> Result<u64, Error> {
        Ok(self.end_frame().map_err(unwritten(&self.place))?.0.finish()?)
    }

    /// Begins a frame here. Returns its position in the compressed bytes.
    pub(crate) fn next_frame(&mut self) -> Result<u64, Error> {
        let upload = self.end_frame().map_err(unwritten(&self.place))?;
        let stored = upload.1;
        self.encoder = Some(begin_frame(upload).map_err(unwritten(&self.place))?);
        Ok(stored)
    }

    fn end_frame(&mut self) -> io::Result<Counted> {
        self.in_frame = 0;
        self.encoder.take().ok_or(io::ErrorKind::BrokenPipe)?.finish()
    }
}

fn begin_frame(upload: Counted) -> io::Result<Encoder> {
    let mut encoder = Encoder::new(upload, ZSTD_LEVEL)?;
    encoder.include_checksum(true)?;
    Ok(encoder)
}

fn unwritten(place: &str) -> impl FnOnce(io::Error) -> Error {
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
        Ok(Self { object, decoder, at: frame, frame, is_frame_over: false, place })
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
