//! The directory of a store. Besides the engine's files, it can hold:
//!
//! | name | contents |
//! |---|---|
//! | `receipt` | the number of the newest confirmed commit, and a checksum |
//! | `distrusted` | the reason why the store may lack confirmed writes, until the store next opens |
//! | `damaged-1`, … | stores that were set aside |

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use xxhash_rust::xxh3::xxh3_64;

use super::Engine;
use super::counted::{Counted, Receipt};
use super::lsm::Fjall;

const RECEIPT: &str = "receipt";
const DISTRUSTED: &str = "distrusted";
const DAMAGED: &str = "damaged-";

/// Durably records that the store in `dir` may have lost writes that it confirmed. When the store
/// next opens, its copies stop counting until they have fetched their items again. A copy that is
/// its partition's only one stays in use. The log file shows `why`.
///
/// Call this before [`Node::open`](crate::Node::open). A missing directory needs no record.
///
/// # Errors
/// If the record cannot be written. Do not open the store then.
pub(crate) fn distrust(dir: &Path, why: &str) -> io::Result<()> {
    let mut file = match File::create(dir.join(DISTRUSTED)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    file.write_all(why.as_bytes())?;
    file.sync_all()?;
    sync_directory(dir)
}

/// An open store.
pub(crate) struct Directory {
    pub(crate) engine: Arc<dyn Engine>,
    tree: Arc<Fjall>,
    receipt: Arc<ReceiptFile>,
}

impl Directory {
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let tree = Arc::new(Fjall::open(dir)?);
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(false);
        let file = file.open(dir.join(RECEIPT))?;
        sync_directory(dir)?;
        let receipt = Arc::new(ReceiptFile { file, is_dirty: AtomicBool::new(false) });
        let doubt = match fs::read(dir.join(DISTRUSTED)) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            why => Some(String::from_utf8_lossy(&why?).into_owned()),
        };
        let is_distrusted = doubt.is_some();
        let engine = Arc::new(Counted::open(tree.clone(), receipt.clone(), doubt)?);
        if is_distrusted {
            fs::remove_file(dir.join(DISTRUSTED))?;
            sync_directory(dir)?;
        }
        Ok(Self { engine, tree, receipt })
    }

    /// Flushes the receipt. A flush in each commit would double the time of every write.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.receipt.sync()
    }

    /// Releases the files, although tasks may still refer to the engine.
    pub(crate) fn close(&self) {
        self.tree.close();
    }
}

/// Moves a closed store into a new subdirectory, because `dir` may be a mount point. Returns the
/// subdirectory.
pub(crate) fn set_aside(dir: &Path) -> io::Result<PathBuf> {
    // After a crash in the middle, the remaining files could pass for a store.
    distrust(dir, "its damaged files were set aside")?;
    let mut names = (1..=u32::MAX).map(|number| dir.join(format!("{DAMAGED}{number}")));
    let aside = names.find(|path| !path.exists()).ok_or(ErrorKind::AlreadyExists)?;
    fs::create_dir(&aside)?;
    for entry in fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()? {
        let name = entry.file_name().to_string_lossy().into_owned();
        if ["version", "lock", "keyspaces", RECEIPT].contains(&&*name) || name.ends_with(".jnl") {
            fs::rename(entry.path(), aside.join(name))?;
        }
    }
    sync_directory(&aside)?;
    sync_directory(dir)?;
    Ok(aside)
}

/// The paths of the stores that were set aside.
pub(crate) fn damaged_stores(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let aside = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(DAMAGED));
    let mut paths: Vec<_> = aside.map(|entry| entry.path().display().to_string()).collect();
    paths.sort();
    paths
}

fn sync_directory(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

struct ReceiptFile {
    file: File,
    is_dirty: AtomicBool,
}

impl Receipt for ReceiptFile {
    fn read(&self) -> io::Result<Option<u64>> {
        let mut bytes = [[0; 8]; 2];
        match self.file.read_exact_at(bytes.as_flattened_mut(), 0) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        let [number, checksum] = bytes;
        Ok((xxh3_64(&number).to_be_bytes() == checksum).then_some(u64::from_be_bytes(number)))
    }

    fn write(&self, commits: u64) -> io::Result<()> {
        let number = commits.to_be_bytes();
        self.file.write_all_at([number, xxh3_64(&number).to_be_bytes()].as_flattened(), 0)?;
        self.is_dirty.store(true, Ordering::SeqCst);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        if self.is_dirty.swap(false, Ordering::SeqCst) { self.file.sync_data() } else { Ok(()) }
    }
}
