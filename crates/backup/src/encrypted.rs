//! Encrypts the compressed objects of a store with age, and decrypts them.
//!
//! Callers know each such object by its name that ends in `.zst`. In the store an encrypted one ends
//! in `.zst.age`. Both kinds may lie side by side, so an operator can switch encryption at any time.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::limits::TEXT_MAX;
use crate::store::Fingerprint;
use crate::{Access, Found, Patience, Store, StoreError, Upload};
use cipher::Encrypting;

#[cfg(feature = "encryption")]
mod cipher;
#[cfg(not(feature = "encryption"))]
#[path = "encrypted/no_cipher.rs"]
mod cipher;

/// The end of the names of objects with the database's content. Records and histories stay plain.
pub(crate) const COMPRESSED: &str = ".zst";

/// The suffix of encrypted objects.
pub(crate) const AGE: &str = ".age";

/// The age format: a nonce follows the header, and a tag follows each chunk.
const NONCE_BYTES: u64 = 16;
const TAG_BYTES: u64 = 16;
const CHUNK_BYTES: u64 = 64 * 1024;

#[derive(Debug)]
pub(crate) struct Encrypted {
    store: Arc<dyn Store>,
    access: Access,
    /// Whether the object that was read last was encrypted: the next one most likely is, too.
    was_encrypted: AtomicBool,
}

impl Encrypted {
    pub(crate) fn new(store: Arc<dyn Store>, access: Access) -> Self {
        let was_encrypted = AtomicBool::new(!access.encrypt_to.is_empty());
        Self { store, access, was_encrypted }
    }

    /// Opens an object in the form that it has. `offset` is that of [`Store::read_from`].
    fn open(&self, name: &str, offset: Option<u64>) -> Result<Box<dyn Read + Send>, StoreError> {
        let likely = self.was_encrypted.load(Ordering::Relaxed);
        match self.open_as(name, likely, offset) {
            Err(missing @ StoreError::NotFound { .. }) => match self.open_as(name, !likely, offset)
            {
                Err(StoreError::NotFound { .. }) => Err(missing),
                other => other,
            },
            first => first,
        }
    }

    fn open_as(
        &self,
        name: &str,
        encrypted: bool,
        offset: Option<u64>,
    ) -> Result<Box<dyn Read + Send>, StoreError> {
        let name = if encrypted { format!("{name}{AGE}") } else { name.to_owned() };
        // Decryption needs the header first.
        let object = match offset.filter(|offset| !encrypted || *offset == 0) {
            Some(offset) => self.store.read_from(&name, offset)?,
            None => self.store.read(&name)?,
        };
        self.was_encrypted.store(encrypted, Ordering::Relaxed);
        match encrypted {
            true => {
                cipher::decrypt(object, (&self.store, &name), &self.access, offset.unwrap_or(0))
            }
            false => Ok(object),
        }
    }
}

fn plain(name: &mut String) {
    if name.strip_suffix(AGE).is_some_and(|name| name.ends_with(COMPRESSED)) {
        name.truncate(name.len() - AGE.len());
    }
}

impl Store for Encrypted {
    fn place(&self, name: &str) -> String {
        let is_encrypted = name.ends_with(COMPRESSED) && self.was_encrypted.load(Ordering::Relaxed);
        self.store.place(name) + if is_encrypted { AGE } else { "" }
    }

    fn rewrite_pause(&self) -> std::time::Duration {
        self.store.rewrite_pause()
    }

    fn reads_at_once(&self) -> usize {
        self.store.reads_at_once()
    }

    fn patient(&self, patience: &Patience) -> Option<Arc<dyn Store>> {
        Some(Arc::new(Self::new(self.store.patient(patience)?, self.access.clone())))
    }

    fn replace(&self, name: &str, content: &[u8]) -> Result<(), StoreError> {
        self.store.replace(name, content)
    }

    fn upload(&self, name: &str) -> Result<Box<dyn Upload>, StoreError> {
        self.upload_of(name, 0)
    }

    fn object_bytes_max(&self) -> u64 {
        self.store.object_bytes_max()
    }

    fn upload_of(&self, name: &str, bytes: u64) -> Result<Box<dyn Upload>, StoreError> {
        if self.access.encrypt_to.is_empty() || !name.ends_with(COMPRESSED) {
            return self.store.upload_of(name, bytes);
        }
        let (store, name) = (Arc::clone(&self.store), format!("{name}{AGE}"));
        let (upload, place) = (store.upload_of(&name, bytes)?, store.place(&name));
        let writer = Encrypting::new(upload, &self.access.encrypt_to, place)?;
        let (access, written) = (self.access.clone(), Fingerprint::default());
        Ok(Box::new(EncryptedUpload {
            writer,
            written,
            existing: Existing { store, name, access },
        }))
    }

    fn read(&self, name: &str) -> Result<Box<dyn Read + Send>, StoreError> {
        if !name.ends_with(COMPRESSED) {
            return self.store.read(name);
        }
        self.open(name, None)
    }

    fn read_from(&self, name: &str, offset: u64) -> Result<Box<dyn Read + Send>, StoreError> {
        if !name.ends_with(COMPRESSED) {
            return self.store.read_from(name, offset);
        }
        self.open(name, Some(offset))
    }

    fn list(&self, folder: &str) -> Result<Vec<Found>, StoreError> {
        let mut found = self.store.list(folder)?;
        found.iter_mut().for_each(|found| plain(&mut found.name));
        found.dedup_by(|a, b| a.name == b.name);
        Ok(found)
    }

    fn names(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let mut names = self.store.names(folder)?;
        names.iter_mut().for_each(plain);
        names.dedup();
        Ok(names)
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        if !name.ends_with(COMPRESSED) {
            return self.store.remove(name);
        }
        // An object that exists in both forms is listed again, and goes with the next pass of retention.
        let encrypted = format!("{name}{AGE}");
        match self.access.encrypt_to.is_empty() {
            true => self.store.remove_one_of(&[name, &encrypted]),
            false => self.store.remove_one_of(&[&encrypted, name]),
        }
    }

    fn raw(&self) -> Option<&dyn Store> {
        Some(&*self.store)
    }
}

struct EncryptedUpload {
    writer: Encrypting,
    /// The fingerprint of the bytes before encryption.
    written: Fingerprint,
    existing: Existing,
}

/// The object that may have an upload's name already.
struct Existing {
    store: Arc<dyn Store>,
    name: String,
    access: Access,
}

impl Write for EncryptedUpload {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let n = self.writer.write(buf)?;
        self.written.add(&buf[..n]);
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for EncryptedUpload {
    fn finish(self: Box<Self>) -> Result<u64, StoreError> {
        let Self { writer, written, existing } = *self;
        let upload = writer.finish().map_err(existing.failed("write"))?;
        match upload.finish() {
            // Each encryption gives other bytes, so a repeated upload always looks like a conflict.
            Err(StoreError::Conflict { .. }) if existing.holds(written)? => Ok(written.bytes),
            finished => finished,
        }
    }
}

impl Existing {
    /// Whether the object has this content. A host without the key can compare only the exact
    /// compressed length. Another server's WAL may have the same length once, but not object after
    /// object.
    fn holds(&self, content: Fingerprint) -> Result<bool, StoreError> {
        let object = self.store.read(&self.name)?;
        match cipher::decrypt(object, (&self.store, &self.name), &self.access, 0) {
            Ok(theirs) => Ok(Fingerprint::of(theirs).map_err(self.failed("read"))? == content),
            Err(StoreError::Key { .. }) => {
                let theirs = payload_bytes(self.store.read(&self.name)?);
                let tags = content.bytes.div_ceil(CHUNK_BYTES).max(1) * TAG_BYTES;
                Ok(theirs.map_err(self.failed("read"))? == NONCE_BYTES + content.bytes + tags)
            }
            Err(error) => Err(error),
        }
    }

    fn failed(&self, action: &'static str) -> impl FnOnce(io::Error) -> StoreError {
        let place = self.store.place(&self.name);
        move |source| StoreError::Io { action, place, source }
    }
}

/// The length of an age file without its header, whose own length is random.
fn payload_bytes(object: impl Read) -> io::Result<u64> {
    let mut object = BufReader::new(object);
    for line in (&mut object).take(TEXT_MAX).split(b'\n') {
        if line?.starts_with(b"--- ") {
            break;
        }
    }
    io::copy(&mut object, &mut io::sink())
}
