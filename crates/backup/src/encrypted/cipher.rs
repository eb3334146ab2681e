//! The age format with X25519 keys, as the program `age` reads and writes it.

#![expect(
    deprecated,
    reason = "Debian's age cannot read the post-quantum keys that replace X25519"
)]

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::PathBuf;

use age::stream::StreamWriter;
use age::x25519::{Identity, Recipient};
use age::{DecryptError, Decryptor, Encryptor};

use crate::{Access, StoreError, Upload, access};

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

/// Opens an encrypted object. Damage shows when the object is read, as with a plain one.
pub(super) fn decrypt(
    object: Box<dyn Read + Send>,
    access: &Access,
    place: String,
) -> Result<Box<dyn Read + Send>, StoreError> {
    let locked = |problem| StoreError::Key { place: place.clone(), problem };
    let (path, keys) = keys(access).map_err(locked)?;
    let opened = Decryptor::new_buffered(BufReader::new(object))
        .and_then(|header| header.decrypt(keys.iter().map(|key| key as _)));
    match opened {
        Ok(content) => Ok(Box::new(content)),
        Err(DecryptError::NoMatchingKeys) => {
            Err(locked(format!("no key in {} can decrypt the file", path.display())))
        }
        Err(DecryptError::Io(error)) => Ok(Box::new(Unreadable(Some(error)))),
        Err(error) => Ok(Box::new(Unreadable(Some(io::Error::other(format!("age: {error}")))))),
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
