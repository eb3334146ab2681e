//! Compressed objects. Each is one zstd frame with a checksum, which the program `zstd` can read.

use std::io::{self, BufReader, Read, Write};

use zstd::stream::{read, write};

use crate::limits::{CHUNK, ZSTD_LEVEL};
use crate::{Error, Store, StoreError, Upload};

/// Compresses into a new object. Dropping it unfinished stores nothing.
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
        let upload = store.upload_of(name, bytes)?;
        let begin = || {
            let mut encoder = write::Encoder::new(upload, ZSTD_LEVEL)?;
            encoder.include_checksum(true)?;
            Ok(encoder)
        };
        match begin() {
            Ok(encoder) => Ok(Self { encoder, place }),
            Err(source) => Err(StoreError::Io { action: "write", place, source }.into()),
        }
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.encoder.write_all(bytes).map_err(|source| {
            let place = self.place.clone();
            StoreError::Io { action: "write", place, source }.into()
        })
    }

    /// Makes the object durable; returns the bytes that it takes.
    pub(crate) fn finish(self) -> Result<u64, Error> {
        let Self { encoder, place } = self;
        let upload = encoder.finish();
        let upload = upload.map_err(|source| StoreError::Io { action: "write", place, source })?;
        Ok(upload.finish()?)
    }
}

/// Decompresses an object. Reading reaches the end only if the checksum is right.
pub(crate) struct Unpacker {
    decoder: read::Decoder<'static, BufReader<Box<dyn Read + Send>>>,
    pub(crate) place: String,
}

impl Unpacker {
    pub(crate) fn new(store: &dyn Store, name: &str) -> Result<Self, Error> {
        Self::of(store.place(name), store.read(name)?)
    }

    /// For an object of gigabytes.
    pub(crate) fn large(store: &dyn Store, name: &str) -> Result<Self, Error> {
        Self::of(store.place(name), store.read_from(name, 0)?)
    }

    fn of(place: String, object: Box<dyn Read + Send>) -> Result<Self, Error> {
        let object = BufReader::with_capacity(CHUNK, object);
        match read::Decoder::with_buffer(object) {
            Ok(decoder) => Ok(Self { decoder, place }),
            Err(source) => Err(Error::reading(&place, source)),
        }
    }

    /// Fills the buffer as far as there is content; returns the number of bytes.
    pub(crate) fn fill(&mut self, buf: &mut [u8]) -> Result<usize, Error> {
        let mut filled = 0;
        while filled < buf.len() {
            match self.decoder.read(&mut buf[filled..]) {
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
        self.decoder.read(buf)
    }
}
