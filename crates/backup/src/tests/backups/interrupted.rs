//! Restores that are killed while they unpack, and continue.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use super::*;
use crate::frames::FramePacker;
use crate::limits::{CHUNK, FRAME_BYTES};

impl Backup {
    /// Stores the data directory in frames that end anywhere in headers and files.
    fn in_frames(bytes: usize) -> Self {
        let (mut this, tar) = (Self::new(), tar(&BASE, &[]));
        // Frames that state their size are read in parallel. Releases before 0.7.0 state none.
        let frames = tar.chunks(bytes).flat_map(|frame| match bytes % 2 {
            0 => zstd::bulk::compress(frame, 1).unwrap(),
            _ => zstd::encode_all(frame, 1).unwrap(),
        });
        this.put_raw("base.tar.zst", &frames.collect::<Vec<u8>>());
        this
    }

    /// Unpacks until so many bytes are written. Returns whether that was all.
    fn unpack_until(&self, bytes: u64) -> bool {
        let store = &*self.world.store;
        let kill = |done, _| {
            if done >= bytes {
                resume_unwind(Box::new(()))
            }
        };
        let run = || unpack(store, &listing(store).unwrap(), &self.record, &self.into, kill);
        catch_unwind(AssertUnwindSafe(run)).map(Result::unwrap).is_ok()
    }

    fn completes(&self) {
        assert!(!self.into.data.join("global/pg_control").exists());
        assert!(self.unpack_until(u64::MAX));
        let space = self.into.data.join("pg_tblspc/16401");
        for (dir, entries, count) in [(&self.into.data, &BASE[..], 5), (&space, &SPACE[..], 1)] {
            assert_eq!(dir.read_dir().unwrap().count(), count, "a journal or mark has stayed");
            for (name, bytes) in entries {
                let path = dir.join(name);
                assert!(bytes.map_or(path.is_dir(), |it| fs::read(&path).unwrap() == it), "{name}");
            }
        }
    }

    /// Makes a second download of the tablespace and of the first frame fail.
    fn spoil_beginning(&self) {
        for file in ["16401.tar.zst", "base.tar.zst"] {
            let path = self.world.store.place(&self.name(file));
            File::options().write(true).open(path).unwrap().write_all(b"spoilt").unwrap();
        }
    }
}

/// A moment within the last file.
const LATE: u64 = 305_000;

#[test]
fn a_restore_continues_after_each_kill_with_any_frames() {
    for frame in [100, 512, 540, 541, 3000, usize::MAX] {
        let backup = Backup::in_frames(frame);
        for bytes in [1, 300_000, 300_001, 300_030, LATE, 308_229] {
            assert!(!backup.unpack_until(bytes));
        }
        backup.completes();
    }
}

#[test]
fn unpacked_files_are_not_fetched_again() {
    let backup = Backup::in_frames(700);
    backup.unpack_until(LATE);
    backup.spoil_beginning();
    backup.completes();
}

#[test]
fn files_that_a_crash_has_damaged_are_fetched_again() {
    let damages: [fn(&Path) -> std::io::Result<()>; 5] = [
        |dir| fs::write(dir.join("data/global/1262"), "databasex"),
        |dir| fs::write(dir.join("spaces/16401/PG_15/5/16402"), [1; 4096]),
        |dir| fs::remove_file(dir.join("data/backup_label")),
        |dir| fs::remove_dir(dir.join("data/pg_wal")),
        |dir| {
            let journal = File::options().write(true).open(dir.join("data/quorate-unpacking"))?;
            journal.set_len(journal.metadata()?.len() - 1)
        },
    ];
    for damage in damages {
        let backup = Backup::in_frames(700);
        backup.unpack_until(LATE);
        damage(backup.world.dir.path()).unwrap();
        backup.completes();
    }
}

#[test]
fn only_the_same_backup_continues_and_only_in_its_own_directories() {
    let backup = Backup::in_frames(700);
    backup.unpack_until(LATE);
    let Backup { world, record, into } = &backup;
    let continues = |record| is_partly_unpacked(&listing(&*world.store).unwrap(), record, into);
    let other = BackupRecord { to: at(2, 0x200), ..record.clone() };
    assert!(continues(record) && !continues(&other));
    tablespace_mark::remove(&into.tablespace("16401")).unwrap();
    assert!(!continues(record));
}

#[test]
fn a_chain_continues_without_its_finished_backups() {
    let mut backup = Backup::in_frames(700);
    let (full, store) = (backup.record.clone(), Arc::clone(&backup.world.store));
    let id = "20261222T023000Z".parse().unwrap();
    let last = BackupRecord { id, kind: Kind::Incremental, parent: Some(full.id), ..full.clone() };
    store.create(&Object::Record(full.id).name(SIZE), &serde_json::to_vec(&full).unwrap()).unwrap();
    for file in full.files.keys() {
        let content = fs::read(store.place(&backup.name(file))).unwrap();
        store.create(&format!("backup/{id}/{file}"), &content).unwrap();
    }
    fs::create_dir(&backup.into.bin_dir).unwrap();
    std::os::unix::fs::symlink("/bin/true", backup.into.bin_dir.join("pg_combinebackup")).unwrap();
    backup.record = last.clone();
    assert!(!backup.unpack_until(309_000));
    backup.record = full;
    backup.spoil_beginning();
    backup.record = last;
    assert!(backup.unpack_until(u64::MAX));
}

#[test]
fn a_plain_zstd_reader_takes_all_frames() {
    let backup = Backup::new();
    let store = &*backup.world.store;
    let content = vec![7; 2 * FRAME_BYTES as usize + 5];
    let mut packer = FramePacker::new(store, "backup/a.zst", 0, 2).unwrap();
    content.chunks(CHUNK).try_for_each(|chunk| packer.write(chunk)).unwrap();
    packer.finish().unwrap();
    assert!(zstd::decode_all(store.read("backup/a.zst").unwrap()).unwrap() == content);
    let mut first = zstd::Decoder::new(store.read("backup/a.zst").unwrap()).unwrap().single_frame();
    assert_eq!(std::io::copy(&mut first, &mut std::io::sink()).unwrap(), FRAME_BYTES);
}
