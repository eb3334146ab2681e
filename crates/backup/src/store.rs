//! An archive's store: a folder of objects that are created once and never change.
//!
//! Names are those of [`Object::name`](quorate_core::backup::Object::name). Calls block.

use std::fmt::Debug;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::backup::{Location, location};
use quorate_core::state::WallMillis;

use crate::directory::Directory;
use crate::encrypted::Encrypted;
use crate::{Access, Patience, StoreError};

/// The folder of one cluster's archive.
pub trait Store: Send + Sync + Debug {
    /// Where an object is, or the whole folder for an empty name: for messages.
    fn place(&self, name: &str) -> String;

    /// How many objects a reader should fetch at once.
    fn reads_at_once(&self) -> usize {
        1
    }

    /// The least time between two writes of one name.
    fn rewrite_pause(&self) -> Duration {
        Duration::ZERO
    }

    /// The same folder with requests that wait out errors; `None` if this store has no such errors.
    fn patient(&self, _: &Patience) -> Option<Arc<dyn Store>> {
        None
    }

    /// Creates an object. One with the same content may exist already.
    ///
    /// # Errors
    /// [`StoreError::Conflict`] when it exists with other content.
    fn create(&self, name: &str, content: &[u8]) -> Result<(), StoreError> {
        let mut upload = self.upload(name)?;
        let written = upload.write_all(content);
        written.map_err(|source| {
            let place = self.place(name);
            StoreError::Io { action: "write", place, source }
        })?;
        upload.finish().map(drop)
    }

    /// Creates an object, or replaces the one that is there. Never for WAL or a backup's content.
    ///
    /// # Errors
    /// [`StoreError`].
    fn replace(&self, name: &str, content: &[u8]) -> Result<(), StoreError>;

    /// Begins to create an object that is too large for memory.
    ///
    /// # Errors
    /// [`StoreError`].
    fn upload(&self, name: &str) -> Result<Box<dyn Upload>, StoreError>;

    /// As [`Self::upload`], for an object of about this size or less.
    ///
    /// # Errors
    /// [`StoreError`].
    fn upload_of(&self, name: &str, _bytes: u64) -> Result<Box<dyn Upload>, StoreError> {
        self.upload(name)
    }

    /// The largest size that [`Self::upload_of`] has room for.
    fn object_bytes_max(&self) -> u64 {
        u64::MAX
    }

    /// Reads an object.
    ///
    /// # Errors
    /// [`StoreError::NotFound`] when there is none.
    fn read(&self, name: &str) -> Result<Box<dyn Read + Send>, StoreError>;

    /// Reads a large object from one of its bytes to its end. The store may fetch far ahead.
    ///
    /// # Errors
    /// As for [`Self::read`].
    fn read_from(&self, name: &str, offset: u64) -> Result<Box<dyn Read + Send>, StoreError> {
        let mut object = self.read(name)?;
        match io::copy(&mut (&mut object).take(offset), &mut io::sink()) {
            Ok(_) => Ok(object),
            Err(source) => Err(StoreError::Io { action: "read", place: self.place(name), source }),
        }
    }

    /// All objects below a folder, by name. Unfinished uploads are left out. A folder that does not exist is
    /// empty.
    ///
    /// # Errors
    /// [`StoreError`].
    fn list(&self, folder: &str) -> Result<Vec<Found>, StoreError>;

    /// The names of a folder's direct entries, without the folder's own name. Names of folders end
    /// with `/`.
    ///
    /// # Errors
    /// [`StoreError`].
    fn names(&self, folder: &str) -> Result<Vec<String>, StoreError>;

    /// Removes an object. It may be gone already.
    ///
    /// # Errors
    /// [`StoreError`].
    fn remove(&self, name: &str) -> Result<(), StoreError>;

    /// Removes an object that has one of these names, the likeliest first.
    ///
    /// # Errors
    /// [`StoreError`].
    fn remove_one_of(&self, names: &[&str]) -> Result<(), StoreError> {
        names.iter().try_for_each(|name| self.remove(name))
    }

    /// The same folder with its objects as they are stored, if this store encrypts and decrypts them.
    fn raw(&self) -> Option<&dyn Store> {
        None
    }

    /// Learns that the object at this place cannot be read. Returns whether another attempt gets another
    /// copy of it.
    fn avoid(&self, _place: &str) -> bool {
        false
    }
}

/// An object that is being written. The object exists from `finish` on; dropping the upload earlier
/// stores nothing.
pub trait Upload: Write + Send {
    /// Makes the object durable under its name, and returns its bytes.
    ///
    /// # Errors
    /// [`StoreError::Conflict`] when it exists with other content.
    fn finish(self: Box<Self>) -> Result<u64, StoreError>;
}

/// An object that was listed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The object's name.
    pub name: String,
    /// The object's size.
    pub bytes: u64,
    /// When the object was written, by the store's clock.
    pub modified: WallMillis,
}

/// The length and checksum of an object's content, which distinguish a repeated upload from a
/// conflict.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    pub(crate) bytes: u64,
    pub(crate) checksum: u32,
}

impl Fingerprint {
    pub(crate) fn of(mut content: impl Read) -> io::Result<Self> {
        let mut this = Self::default();
        io::copy(&mut content, &mut this)?;
        Ok(this)
    }

    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
    }
}

impl Write for Fingerprint {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.add(buf);
        Ok(buf.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The archive of a cluster in the store that `archive.to` names. The store is not touched yet.
/// Objects are encrypted and decrypted as `access` allows.
///
/// # Errors
/// [`StoreError::Unusable`] for a store that this version does not know, [`StoreError::Credentials`].
pub fn open(to: &str, cluster: &str, access: &Access) -> Result<Arc<dyn Store>, StoreError> {
    if cluster.is_empty() || cluster.starts_with('.') || cluster.contains('/') {
        let problem = format!("{cluster:?} is not a cluster's ID");
        return Err(StoreError::Unusable { to: to.to_owned(), problem });
    }
    open_folder(to, cluster, access)
}

/// The folders directly below `to` that are archives; `None` if `to` itself is one.
///
/// # Errors
/// As for [`open`], and [`StoreError::Io`].
pub fn folders(to: &str, access: &Access) -> Result<Option<Vec<String>>, StoreError> {
    let store = open_folder(to, "", access)?;
    let is_archive = |names: &[String]| names.iter().any(|name| name == "archive.json");
    let names = store.names("")?;
    if is_archive(&names) {
        return Ok(None);
    }
    let mut archives = Vec::new();
    for folder in names.iter().filter_map(|name| name.strip_suffix('/')) {
        // Only root may read this folder of a file system.
        let is_closed = |e: &io::Error| e.kind() == io::ErrorKind::PermissionDenied;
        match store.names(folder) {
            Err(StoreError::Io { source, .. }) if is_closed(&source) && folder == "lost+found" => {}
            names => archives.extend(is_archive(&names?).then(|| folder.to_owned())),
        }
    }
    Ok(Some(archives))
}

pub(crate) fn open_folder(
    to: &str,
    cluster: &str,
    access: &Access,
) -> Result<Arc<dyn Store>, StoreError> {
    let unusable = |problem: String| StoreError::Unusable { to: to.to_owned(), problem };
    let store: Arc<dyn Store> = match location(to).map_err(unusable)? {
        Location::Directory(path) => Arc::new(Directory::new(path, cluster)),
        #[cfg(feature = "cloud")]
        Location::Bucket(bucket) => {
            Arc::new(crate::cloud::Cloud::new(bucket, cluster, access.clone())?)
        }
        #[cfg(not(feature = "cloud"))]
        Location::Bucket(_) => {
            return Err(StoreError::NotBuilt { place: to.to_owned(), feature: "cloud" });
        }
    };
    Ok(Arc::new(Encrypted::new(store, access.clone())))
}

fn test_object(node: &str) -> String {
    format!("test/{node}")
}

/// Proves that this node can write, read and delete in the archive, and finds the test files of `others`
/// there. [`end_probe`] removes this node's test file.
///
/// # Errors
/// [`StoreError::NotShared`] when the others write elsewhere.
pub fn probe(store: &dyn Store, mine: &str, others: &[String]) -> Result<(), StoreError> {
    let name = test_object(mine);
    let removed = format!("{name}.removed");
    store.replace(&name, mine.as_bytes())?;
    store.create(&removed, mine.as_bytes())?;
    std::thread::sleep(store.rewrite_pause());
    // Only the removal of an existing file shows a retention policy.
    store.remove(&removed)?;
    let unusable = |problem: &str| {
        Err(StoreError::Unusable { to: store.place(""), problem: problem.to_owned() })
    };
    let mut text = String::new();
    let read = store.read(&name)?.read_to_string(&mut text);
    read.map_err(|source| {
        let place = store.place(&name);
        StoreError::Io { action: "read", place, source }
    })?;
    if text != mine {
        return unusable("the archive did not return the bytes that Quorate wrote");
    }
    // Two clusters that share an archive by accident are noticed by this alone.
    match store.create(&name, b"another") {
        Err(StoreError::Conflict { .. }) => {}
        Err(error) => return Err(error),
        Ok(()) => return unusable("the archive overwrites files that must not change"),
    }
    let found = store.names("test")?;
    match others.iter().find(|other| !found.contains(other)) {
        None => Ok(()),
        Some(node) => Err(StoreError::NotShared { place: store.place(""), node: node.clone() }),
    }
}

/// Writes the test file of [`probe`] again, which proves that this node still may.
///
/// # Errors
/// [`StoreError`].
pub fn renew_probe(store: &dyn Store, mine: &str) -> Result<(), StoreError> {
    store.replace(&test_object(mine), mine.as_bytes())
}

/// Removes the test file of [`probe`].
///
/// # Errors
/// [`StoreError`].
pub fn end_probe(store: &dyn Store, mine: &str) -> Result<(), StoreError> {
    store.remove(&test_object(mine))
}
