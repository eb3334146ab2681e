//! The age format with X25519 keys, as the program `age` reads and writes it.

#![expect(
    deprecated,
    reason = "Debian's age cannot read the post-quantum keys that replace X25519"
)]

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::sync::Arc;

use age::stream::StreamWriter;
use age::x25519::{Identity, Recipient};
use age::{DecryptError, Decryptor, Encryptor};

use crate::{Access, Store, StoreError, Upload, access};

/// The variable that names the file with secret keys.
const KEY_FILE: &str = "QUORATE_ARCHIVE_KEY_FILE";

pub(super) struct Encrypting(StreamWriter<Box<dyn Upload>>);

impl Encrypting {
    pub(super) fn new(
        upload: Box<dyn Upload>,
        keys: &[String],
        place: String,
    ) -> Result<Self, StoreError> {
        let begin = || {
            let keys: Result<Vec<Recipient>, _> = keys.iter().map(|key| key.parse()).collect();
            let keys = keys.map_err(|e| io::Error::other(format!("archive.encrypt_to: {e}")))?;
            let encryptor = Encryptor::with_recipients(keys.iter().map(|key| key as _));
            encryptor.map_err(io::Error::other)?.wrap_output(upload)
        };
        begin().map(Self).map_err(|source| StoreError::Io { action: "encrypt", place, source })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    pub(super) fn finish(self) -> io::Result<Box<dyn Upload>> {
        self.0.finish()
    }
}

/// Opens an encrypted object at a byte of its content. Damage shows when the object is read, as with
/// a plain one.
pub(super) fn decrypt(
    object: Box<dyn Read + Send>,
    (store, name): (&Arc<dyn Store>, &str),
    access: &Access,
    offset: u64,
) -> Result<Box<dyn Read + Send>, StoreError> {
    let place = store.place(name);
    let object = Reopening { store: Arc::clone(store), name: name.to_owned(), object, at: 0 };
    let locked = |problem| StoreError::Key { place: place.clone(), problem };
    let (path, keys) = keys(access).map_err(locked)?;
    let opened = Decryptor::new_buffered(BufReader::new(object))
        .and_then(|header| header.decrypt(keys.iter().map(|key| key as _)))
        .and_then(|mut content| Ok(skip(&mut content, offset).map(|()| content)?));
    match opened {
        Ok(content) => Ok(Box::new(content)),
        Err(DecryptError::NoMatchingKeys) => {
            Err(locked(format!("no key in {} can decrypt the file", path.display())))
        }
        Err(DecryptError::Io(error)) => Ok(Box::new(Unreadable(Some(error)))),
        Err(error) => Ok(Box::new(Unreadable(Some(io::Error::other(format!("age: {error}")))))),
    }
}

/// Goes to a byte. A seek to the very start of a chunk would make the library look for the object's end.
fn skip(content: &mut (impl Read + Seek), offset: u64) -> io::Result<()> {
    if offset == 0 {
        return Ok(());
    }
    let short = usize::from(offset.is_multiple_of(super::CHUNK_BYTES));
    content.seek(SeekFrom::Start(offset - short as u64))?;
    content.read_exact(&mut [0][..short])
}

/// An object that seeks by opening itself again.
struct Reopening {
    store: Arc<dyn Store>,
    name: String,
    object: Box<dyn Read + Send>,
    at: u64,
}

impl Read for Reopening {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.object.read(buf).inspect(|n| self.at += *n as u64)
    }
}

impl Seek for Reopening {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        match to {
            SeekFrom::Current(0) => {}
            SeekFrom::Start(at) => {
                self.object = self.store.read_from(&self.name, at).map_err(io::Error::other)?;
                self.at = at;
            }
            SeekFrom::Current(_) | SeekFrom::End(_) => {
                return Err(io::ErrorKind::Unsupported.into());
            }
        }
        Ok(self.at)
    }
}

/// The secret keys of this host, and their file. An error contains no line of the file.
fn keys(access: &Access) -> Result<(PathBuf, Vec<Identity>), String> {
    let path = match &access.key_file {
        Some(path) => path.clone(),
        None => {
            let named = access.variables().map_err(|e| e.to_string())?.remove(KEY_FILE);
            named.ok_or("this host has no secret key")?.into()
        }
    };
    if path.to_string_lossy().contains("AGE-SECRET-KEY-") {
        return Err("you gave a secret key instead of the key file's path".to_owned());
    }
    let text = File::open(&path).map_err(|e| e.to_string()).and_then(access::text);
    let text = text.map_err(|why| format!("Quorate cannot read {}: {why}", path.display()))?;
    let keys: Vec<Identity> = text.lines().filter_map(|line| line.trim().parse().ok()).collect();
    if keys.is_empty() {
        return Err(format!("{} contains no key from age-keygen", path.display()));
    }
    Ok((path, keys))
}

/// An object whose header could not be read.
struct Unreadable(Option<io::Error>);

impl Read for Unreadable {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(self.0.take().unwrap_or_else(|| io::ErrorKind::InvalidData.into()))
    }
}
