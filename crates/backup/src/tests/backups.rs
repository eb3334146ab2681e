//! Made-up backups, as PostgreSQL would send them: good ones, and such as a bad disk makes of them.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;

use quorate_core::NodeId;
use quorate_core::backup::{BackupRecord, Kind};
use sha2::{Digest, Sha256};
use tar::{EntryType, Header};

use super::*;

mod interrupted;
mod two_archives;

/// An entry of an archive, and its bytes; none for a directory.
type Entry<'a> = (&'a str, Option<&'a [u8]>);

const BASE: [Entry<'_>; 6] = [
    ("backup_label", Some(b"START WAL LOCATION: 0/200028")),
    ("pg_tblspc", None),
    ("./pg_wal", None),
    ("global", None),
    ("global/1262", Some(b"databases")),
    ("global/pg_control", Some(&[7; 8192])),
];

const SPACE: [Entry<'_>; 3] =
    [("PG_15", None), ("PG_15/5", None), ("PG_15/5/16402", Some(&[1; 300_000]))];

struct Backup {
    world: World,
    record: BackupRecord,
    into: Unpack,
}

fn tar(entries: &[Entry<'_>], links: &[&str]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    let mut put = |name: &str, kind, bytes: &[u8]| {
        let mut header = Header::new_ustar();
        // `set_path` would refuse names that lead elsewhere.
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(kind);
        header.set_mode(if kind == EntryType::Directory { 0o700 } else { 0o600 });
        header.set_size(bytes.len() as u64);
        header.set_cksum();
        tar.append(&header, bytes).unwrap();
    };
    for (name, bytes) in entries {
        match bytes {
            Some(bytes) => put(name, EntryType::Regular, bytes),
            None => put(name, EntryType::Directory, &[]),
        }
        if *name == "pg_tblspc" {
            links.iter().for_each(|link| put(link, EntryType::Symlink, &[]));
        }
    }
    tar.into_inner().unwrap()
}

fn manifest(spaces: &[(&str, &[Entry<'_>])]) -> String {
    let line = |prefix: &str, (name, bytes): &Entry<'_>| {
        let bytes = (*bytes)?;
        let sum: String =
            crc32c::crc32c(bytes).to_ne_bytes().iter().map(|b| format!("{b:02x}")).collect();
        let (name, size) = (format!("{prefix}{name}"), bytes.len());
        Some(format!(
            "{{ \"Path\": \"{name}\", \"Size\": {size}, \"Last-Modified\": \"2026-12-21 02:30:00 GMT\", \
             \"Checksum-Algorithm\": \"CRC32C\", \"Checksum\": \"{sum}\" }}"
        ))
    };
    let files = spaces.iter().flat_map(|(prefix, e)| e.iter().filter_map(|e| line(prefix, e)));
    let files: Vec<_> = files.collect();
    let text = format!(
        "{{ \"PostgreSQL-Backup-Manifest-Version\": 1,\n\"Files\": [\n{}\n],\n\"WAL-Ranges\": [\n\
         {{ \"Timeline\": 1, \"Start-LSN\": \"0/200028\", \"End-LSN\": \"0/200100\" }}\n],\n",
        files.join(",\n")
    );
    let sum: String = Sha256::digest(&text).iter().map(|b| format!("{b:02x}")).collect();
    format!("{text}\"Manifest-Checksum\": \"{sum}\"}}\n")
}

impl Backup {
    fn new() -> Self {
        let world = World::new();
        world.archiver_at(at(3, 10));
        let id = "20261221T023000Z".parse().unwrap();
        let record = BackupRecord {
            format: 1,
            id,
            kind: Kind::Full,
            parent: None,
            node: NodeId::new("n3").unwrap(),
            postgresql: "15.1".to_owned(),
            timeline: TimelineId(1),
            from: at(2, 0x28),
            to: at(2, 0x100),
            began: 0,
            ended: 0,
            bytes: 1000,
            stored: 0,
            tablespaces: BTreeMap::from([("16401".to_owned(), "/srv/fast".to_owned())]),
            files: BTreeMap::new(),
            checksums: true,
            encrypted_to: None,
        };
        let dir = world.dir.path();
        let into = Unpack {
            mapped: Default::default(),
            data: dir.join("data"),
            tablespaces: dir.join("spaces"),
            owner: None,
            bin_dir: dir.join("bin"),
            left_out: Default::default(),
        };
        let mut this = Self { world, record, into };
        this.put(
            "backup_manifest.zst",
            manifest(&[("pg_tblspc/16401/", &SPACE), ("", &BASE)]).as_bytes(),
        );
        this.put("16401.tar.zst", &tar(&SPACE, &[]));
        this.put("base.tar.zst", &tar(&BASE, &["pg_tblspc/16401/"]));
        this
    }

    fn put(&mut self, file: &str, content: &[u8]) {
        let mut encoder = crate::codec::encoder(Vec::new()).unwrap();
        encoder.write_all(content).unwrap();
        self.put_raw(file, &encoder.finish().unwrap());
    }

    fn put_raw(&mut self, file: &str, content: &[u8]) {
        let name = self.name(file);
        self.world.store.remove(&name).unwrap();
        self.world.store.create(&name, content).unwrap();
        self.record.files.insert(file.to_owned(), content.len() as u64);
    }

    fn name(&self, file: &str) -> String {
        Object::Part { backup: self.record.id, file: file.to_owned() }.name(SIZE)
    }

    fn unpack(&self) -> Result<(), Error> {
        let _ = fs::remove_dir_all(&self.into.data);
        let _ = fs::remove_dir_all(&self.into.tablespaces);
        let listing = listing(&*self.world.store).unwrap();
        unpack(&*self.world.store, &listing, &self.record, &self.into, |_, _| {})
    }

    /// The error of unpacking, after which no server can start on the directory.
    fn refused(&self) -> String {
        let error = self.unpack().unwrap_err();
        assert!(matches!(error, Error::Damaged { .. }), "{error}");
        assert!(!self.into.data.join("global/pg_control").exists());
        let listing = listing(&*self.world.store).unwrap();
        let verified = verify(&*self.world.store, &listing, &self.record, |_, _| {});
        assert_eq!(verified.unwrap_err().to_string(), error.to_string());
        error.to_string()
    }
}

#[test]
fn a_backup_becomes_a_data_directory() {
    let backup = Backup::new();
    backup.unpack().unwrap();
    let Unpack { data, tablespaces, .. } = &backup.into;
    for (name, bytes) in BASE {
        let is = fs::metadata(data.join(name)).unwrap();
        assert_eq!(is.permissions().mode() & 0o777, if bytes.is_some() { 0o600 } else { 0o700 });
        assert!(bytes.is_none_or(|bytes| fs::read(data.join(name)).unwrap() == bytes));
    }
    let space = data.join("pg_tblspc/16401");
    assert_eq!(fs::read_link(&space).unwrap(), tablespaces.join("16401"));
    assert_eq!(fs::read(space.join("PG_15/5/16402")).unwrap(), [1; 300_000]);
    assert!(data.join("backup_manifest").exists());
    let listing = listing(&*backup.world.store).unwrap();
    let again = unpack(&*backup.world.store, &listing, &backup.record, &backup.into, |_, _| {})
        .unwrap_err();
    assert_eq!(again.to_string(), format!("{} is not empty", data.display()));

    let verified = verify(&*backup.world.store, &listing, &backup.record, |_, _| {}).unwrap();
    let (files, wal_bytes, until) = (4, SIZE + 10, at(3, 10));
    assert_eq!(verified, Verified { files, bytes: 308_229, wal_bytes, until });
    let late = BackupRecord { to: at(3, 11), ..backup.record.clone() };
    let error = verify(&*backup.world.store, &listing, &late, |_, _| {}).unwrap_err();
    assert!(matches!(error, Error::WalMissing { .. }), "{error}");
}

#[test]
fn a_damaged_record_hides_no_other_backup() {
    let Backup { world, record, .. } = Backup::new();
    let put = |id: &str, text: &[u8]| {
        world.store.create(&format!("backup/{id}/backup.json"), text).unwrap();
    };
    put("20261222T023000Z", b"");
    assert!(matches!(listing(&*world.store), Err(Error::Damaged { .. })), "there is no other");
    put("20261221T023000Z", &serde_json::to_vec(&record).unwrap());
    let listing = listing(&*world.store).unwrap();
    assert_eq!(listing.backups, [record]);
    assert_eq!(listing.unreadable.len(), 1);
}

#[test]
fn files_that_differ_from_the_manifest_are_named() {
    let mut backup = Backup::new();
    let mut changed = BASE;
    changed[4].1 = Some(b"databasex");
    backup.put("base.tar.zst", &tar(&changed, &[]));
    assert!(backup.refused().contains("base.tar.zst is damaged: global/1262 does not match"));
    backup.put("base.tar.zst", &tar(&BASE[1..], &[]));
    assert!(backup.refused().contains("global/1262 is not where the manifest lists it"));
    backup.put("base.tar.zst", &tar(&BASE[..5], &[]));
    assert!(backup.refused().contains("base.tar.zst is damaged: global/pg_control is missing"));
    let more = [&BASE[..], &[("more", Some(&b"x"[..]))]].concat();
    backup.put("base.tar.zst", &tar(&more, &[]));
    assert!(backup.refused().contains("more is not where the manifest lists it"));

    let whole = zstd::encode_all(&tar(&BASE, &[])[..], 1).unwrap();
    for end in [0, whole.len() / 2, whole.len() - 1] {
        backup.put_raw("base.tar.zst", &whole[..end]);
        assert!(backup.refused().contains("base.tar.zst is damaged"));
    }
    backup.put_raw("base.tar.zst", &whole);
    let text = manifest(&[("pg_tblspc/16401/", &SPACE), ("", &BASE)]);
    backup.put("backup_manifest.zst", text.replace("GMT", "CET").as_bytes());
    assert!(backup.refused().contains("backup_manifest.zst is damaged: the checksum is wrong"));
    backup.put("backup_manifest.zst", &text.as_bytes()[..text.len() - 90]);
    assert!(backup.refused().contains("the manifest ends before its checksum"));
}

#[test]
fn nothing_is_written_outside_of_the_directory() {
    let mut backup = Backup::new();
    for name in ["../escaped", "/tmp/escaped", "global/../../escaped"] {
        let entries = [&BASE[..4], &[(name, Some(&b"x"[..]))], &BASE[4..]].concat();
        backup.put("base.tar.zst", &tar(&entries, &[]));
        let error = backup.refused();
        assert!(error.ends_with(&format!("{name} is outside of the directory")), "{error}");
    }
    for link in ["pg_tblspc/1/x", "link"] {
        backup.put("base.tar.zst", &tar(&BASE, &[link]));
        assert!(backup.refused().ends_with("has the file type Symlink"));
    }
    assert!(!backup.world.dir.path().join("escaped").exists());
}

#[test]
fn a_backup_ends_although_its_writer_was_lost() {
    let Backup { mut world, mut record, .. } = Backup::new();
    let check =
        |world: &World, record: &BackupRecord| crate::copy::check_wal(&*world.store, record);
    record.to = at(3, 500);
    let lacks = check(&world, &record).unwrap_err();
    assert!(matches!(lacks, Error::WalMissing { .. }), "{lacks}");
    // The next writer stores the segment under its own timeline.
    world.promote(4, at(3, 600));
    world.archiver_at(at(3, 700));
    check(&world, &record).unwrap();
    record.to = at(3, 601);
    let lost = check(&world, &record).unwrap_err();
    assert!(matches!(lost, Error::Abandoned { .. }), "{lost}");
}

#[test]
fn a_tablespace_that_was_created_meanwhile_is_left_to_replay() {
    let mut backup = Backup::new();
    backup.put("base.tar.zst", &tar(&BASE, &["pg_tblspc/16401/", "pg_tblspc/16409"]));
    backup.unpack().unwrap();
    let spaces = fs::read_dir(backup.into.data.join("pg_tblspc")).unwrap();
    let spaces: Vec<_> = spaces.map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(spaces, ["16401"]);
}

#[test]
fn an_incremental_backup_needs_its_whole_chain_and_postgresqls_program() {
    let mut backup = Backup::new();
    let full = backup.record.clone();
    let id = "20261222T023000Z".parse().unwrap();
    backup.record =
        BackupRecord { id, kind: Kind::Incremental, parent: Some(full.id), ..full.clone() };
    assert!(matches!(backup.unpack(), Err(Error::ChainBroken { .. })));
    let record = serde_json::to_vec(&full).unwrap();
    backup.world.store.create(&Object::Record(full.id).name(SIZE), &record).unwrap();
    let error = backup.unpack().unwrap_err().to_string();
    assert!(error.contains("cannot run") && error.contains("bin/pg_combinebackup"), "{error}");

    backup.world.store.remove(&format!("backup/{}/base.tar.zst", full.id)).unwrap();
    let listing = listing(&*backup.world.store).unwrap();
    let error = verify(&*backup.world.store, &listing, &backup.record, |_, _| {}).unwrap_err();
    assert!(error.to_string().ends_with("20261221T023000Z/base.tar.zst"), "{error}");
}
