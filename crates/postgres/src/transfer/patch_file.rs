//! The file of a patch (rule 8). Until its rename the node has its old data, and from then on all that
//! the new data needs.
//!
//! ```text
//!   "QPATCH1\n" │ kind u8, number u64, two lengths u32, path, bytes │ … │ kind 0 │ CRC-32C of all that
//! ```

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;

use crc32c::{Crc32cReader, Crc32cWriter};
use quorate_wal::ControlFile;

use super::edit::{Directory, Edit, Target};
use super::worker::Worker;
use super::{Step, doubt};
use crate::base::files::{open, remove, sync_dir};
use crate::base::limits::PATCH_SPARE_BYTES;
use crate::base::{Error, ServerOptions};
use crate::datadir::contents::{PATCH, has_patch};
use crate::datadir::disk_reserve::room_at;

const UNFINISHED: &str = "global/pgsql_tmp.quorate-patch.new";

const MAGIC: &[u8; 8] = b"QPATCH1\n";
/// Longer paths and contents are damage.
const PART_BYTES_MAX: usize = 16 << 20;

pub(super) fn has_remains(options: &ServerOptions) -> bool {
    has_patch(options) || options.data_dir.join(UNFINISHED).exists()
}

/// A patch that is being written. Dropping it frees its space.
pub(super) struct Unfinished<'a> {
    worker: &'a Worker,
    file: Crc32cWriter<BufWriter<File>>,
    /// Bytes that the files may grow by: those of data, and those of WAL.
    growth: [u64; 2],
}

impl<'a> Unfinished<'a> {
    pub(super) fn create(worker: &'a Worker) -> Result<Self, Error> {
        let path = worker.data().join(UNFINISHED);
        let create = || {
            let file = OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&path)?;
            let mut file = Crc32cWriter::new(BufWriter::new(file));
            file.write_all(MAGIC).map(|()| file)
        };
        Ok(Self { worker, file: create().map_err(Error::io("write", &path))?, growth: [0; 2] })
    }

    /// Flushes the patch, and decides.
    pub(super) fn complete(mut self) -> Result<(), Error> {
        let (data, path) = (self.worker.data(), self.worker.data().join(UNFINISHED));
        let mut finish = || {
            self.file.write_all(&[0])?;
            self.file.write_all(&self.file.crc32c().to_le_bytes())?;
            self.file.flush()?;
            open(&path)?.sync_all()
        };
        finish().map_err(Error::io("write", &path))?;
        let [of_data, of_wal] = self.growth;
        check_room(self.worker, of_data + of_wal, of_wal)?;
        self.worker.report(Step::Waiting("applying the patch"))?;
        if self.worker.breaks("step") {
            return Err(self.worker.interrupted());
        }
        fs::rename(&path, data.join(PATCH)).map_err(Error::io("rename", &path))
    }
}

/// A disk that fills up after the decision would leave the node without usable data.
pub(super) fn check_room(worker: &Worker, data: u64, wal: u64) -> Result<(), Error> {
    for (dir, needed) in [("global", data), ("pg_wal", wal)] {
        if room_at(&worker.data().join(dir))?.free < needed + PATCH_SPARE_BYTES {
            let needed = quorate_core::human_readable::bytes(needed + PATCH_SPARE_BYTES);
            return Err(doubt(format!("a patch needs {needed} of free space")));
        }
    }
    Ok(())
}

impl Target for Unfinished<'_> {
    fn edit(&mut self, path: &str, edit: Edit<'_>) -> Result<(), Error> {
        if let Edit::Write(_, bytes) = edit {
            self.growth[usize::from(path.starts_with("pg_wal/"))] += bytes.len() as u64;
        }
        let failed = |error| Error::io("write", &self.worker.data().join(UNFINISHED))(error);
        encode(&mut self.file, path, edit).map_err(failed)
    }
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        // The next start tries again.
        let _ = remove(&self.worker.data().join(UNFINISHED));
    }
}

/// Removes an unfinished patch, and applies a complete one. Needs no writer, and can be repeated.
pub(super) fn settle(worker: &Worker) -> Result<(), Error> {
    let (path, global) = (worker.data().join(PATCH), worker.data().join("global"));
    remove(&worker.data().join(UNFINISHED))?;
    if !has_patch(worker.options()) {
        return Ok(());
    }
    let opened = || open(&path).map_err(Error::io("open", &path));
    let unreadable = |error: io::Error| match error.kind() {
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof => doubt("the patch is damaged"),
        _ => Error::io("read", &path)(error),
    };
    let (mut done, mut total) = (0, 0);
    let size =
        |edit: Edit<'_>| if let Edit::Write(_, bytes) = edit { bytes.len() as u64 } else { 0 };
    let count = |_: &str, edit: Edit<'_>| {
        total += size(edit);
        Ok(())
    };
    decode(opened()?, count).map_err(unreadable)??;
    let mut directory = Directory::open(worker, worker.data())?;
    sync_dir(&global)?;
    // No program starts on the files until they are complete.
    directory.edit(ControlFile::PATH, Edit::Remove)?;
    sync_dir(&global)?;
    let step = || if worker.breaks("step") { Err(worker.interrupted()) } else { Ok(()) };
    let apply = |name: &str, edit: Edit<'_>| {
        step()?;
        done += size(edit);
        // The patch is decided, so it goes on without its caller.
        let _ = worker.report(Step::Bytes("of the patch applied", done, total));
        if name == ControlFile::PATH && !worker.breaks("last flush") {
            directory.flush()?;
        }
        directory.edit(name, edit)
    };
    decode(opened()?, apply).map_err(unreadable)??;
    let control = worker.data().join(ControlFile::PATH);
    open(&control).and_then(|file| file.sync_all()).map_err(Error::io("sync", &control))?;
    sync_dir(&global)?;
    step()?;
    remove(&path)?;
    sync_dir(&global)
}

fn encode(to: &mut impl Write, path: &str, edit: Edit<'_>) -> io::Result<()> {
    let (kind, number, bytes): (u8, u64, &[u8]) = match edit {
        Edit::Directory => (1, 0, &[]),
        Edit::Remove => (2, 0, &[]),
        Edit::Resize(size) => (3, size, &[]),
        Edit::Write(offset, bytes) => (4, offset, bytes),
    };
    let [path_length, length] = [path.len(), bytes.len()].map(|it| (it as u32).to_le_bytes());
    let parts = [&[kind][..], &number.to_le_bytes(), &path_length, &length, path.as_bytes(), bytes];
    parts.into_iter().try_for_each(|part| to.write_all(part))
}

/// Gives each edit to `take`, whose error is the inner one. The checksum comes only after the last.
fn decode(
    from: impl Read,
    mut take: impl FnMut(&str, Edit<'_>) -> Result<(), Error>,
) -> io::Result<Result<(), Error>> {
    let check =
        |holds: bool| if holds { Ok(()) } else { Err(io::Error::from(ErrorKind::InvalidData)) };
    let mut from = Crc32cReader::new(BufReader::new(from));
    check(array(&mut from)? == *MAGIC)?;
    while let kind @ 1.. = u8::from_le_bytes(array(&mut from)?) {
        let number = u64::from_le_bytes(array(&mut from)?);
        let path_length = u32::from_le_bytes(array(&mut from)?) as usize;
        let length = path_length + u32::from_le_bytes(array(&mut from)?) as usize;
        check(length <= PART_BYTES_MAX && kind <= 4)?;
        let mut both = vec![0; length];
        from.read_exact(&mut both)?;
        let (path, bytes) = both.split_at(path_length);
        let edit = match kind {
            1 => Edit::Directory,
            2 => Edit::Remove,
            3 => Edit::Resize(number),
            _ => Edit::Write(number, bytes),
        };
        if let Err(error) = take(&String::from_utf8_lossy(path), edit) {
            return Ok(Err(error));
        }
    }
    let checksum = from.crc32c();
    check(array(&mut from)? == checksum.to_le_bytes()).map(Ok)
}

fn array<const N: usize>(from: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map(|()| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_cut_and_every_wrong_bit_is_noticed() {
        let edits = [Edit::Directory, Edit::Remove, Edit::Resize(7), Edit::Write(9, b"page")];
        let mut file = MAGIC.to_vec();
        edits.iter().for_each(|edit| encode(&mut file, "a/b", *edit).unwrap());
        file.push(0);
        file.extend(crc32c::crc32c(&file).to_le_bytes());
        let mut expected = edits.iter();
        let compare = |path: &str, edit: Edit<'_>| {
            assert_eq!((path, Some(&edit)), ("a/b", expected.next()));
            Ok(())
        };
        decode(&file[..], compare).unwrap().unwrap();
        assert_eq!(expected.next(), None);
        for bit in 0..file.len() * 8 {
            let mut wrong = file.clone();
            wrong[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&wrong[..], |_, _| Ok(())).is_err(), "{bit}");
            assert!(decode(&file[..bit / 8], |_, _| Ok(())).is_err(), "{bit}");
        }
    }
}
