//! Encrypted archives: who can read them, and what a repeated upload does.

use age::secrecy::ExposeSecret;
use age::x25519::Identity;

use super::*;

const FOLDER: &str = "to/c1/wal/0000000100000000";

/// A key, and the file with its secret half.
struct Key(String, PathBuf);

impl World {
    #[expect(deprecated, reason = "archives use X25519 keys")]
    fn key(&self, name: &str) -> Key {
        let (key, file) = (Identity::generate(), self.dir.path().join(name));
        let text = format!("# made by a test\r\n{}\r\n", key.to_string().expose_secret());
        fs::write(&file, text).unwrap();
        Key(key.to_public().to_string(), file)
    }

    /// Opens the archive anew, for a host with this secret key.
    fn reopen(&mut self, encrypt_to: &[&Key], secret: Option<&Key>) {
        let encrypt_to = encrypt_to.iter().map(|key| key.0.clone()).collect();
        let access =
            Access { env_file: None, key_file: secret.map(|key| key.1.clone()), encrypt_to };
        self.store = open(self.dir.path().join("to").to_str().unwrap(), "c1", &access).unwrap();
    }

    fn files(&self) -> Vec<String> {
        let entries = fs::read_dir(self.dir.path().join(FOLDER)).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    /// Why the WAL cannot be restored.
    fn refused(&self) -> Error {
        let (listing, store) = (listing(&*self.store).unwrap(), Arc::clone(&self.store));
        let into = self.dir.path().join("restored");
        let feeder = Feeder::new(store, &listing, self.lineage.clone(), at(2, 0), into, None);
        feeder.unwrap().place(at(2, 0)).unwrap_err()
    }
}

#[test]
fn a_writer_needs_no_secret_and_a_reader_needs_one_key() {
    let mut world = World::new();
    let [one, two, other] = ["1", "2", "3"].map(|name| world.key(name));
    world.reopen(&[&one, &two], None);
    world.archiver_at(at(3, 5000));
    assert!(world.files().iter().all(|name| name.ends_with(".zst.age")), "{:?}", world.files());
    for (secret, why) in
        [(None, "this host has no secret key"), (Some(&other), "can decrypt the file")]
    {
        world.reopen(&[], secret);
        let error = world.refused();
        assert!(error.to_string().contains("02.zst.age is encrypted"), "{error}");
        assert!(error.to_string().ends_with(why) && error.hint().contains("--key-file"));
    }
    for key in [&one, &two] {
        world.reopen(&[], Some(key));
        assert_eq!(world.restored(at(2, 0)), at(3, 5000));
    }

    let path = world.dir.path().join(FOLDER).join(&world.files()[0]);
    let good = fs::read(&path).unwrap();
    let last = good.len() - 1;
    for bad in [&good[..last], &good[..30], &[], &[&good[..last], &[!good[last]]].concat()] {
        fs::write(&path, bad).unwrap();
        assert!(matches!(world.refused(), Error::Damaged { .. }), "{}", world.refused());
    }
}

#[test]
fn encryption_is_switched_within_a_segment() {
    let mut world = World::new();
    let key = world.key("1");
    for (encrypt_to, end) in [(&[][..], at(3, 100)), (&[&key], at(3, 200)), (&[], at(3, 300))] {
        world.reopen(encrypt_to, None);
        world.archiver_at(end);
    }
    let encrypted: Vec<_> = world.files().iter().map(|name| name.ends_with(".age")).collect();
    assert_eq!(encrypted, [false, false, true, false]);
    world.reopen(&[], Some(&key));
    assert_eq!(world.restored(at(2, 0)), at(3, 300));
    for name in &world.names()[1..] {
        world.store.remove(name).unwrap();
    }
    assert_eq!(world.files().len(), 1);
}

#[test]
fn a_repeated_upload_is_no_conflict_and_other_wal_is() {
    for has_key in [false, true] {
        let mut world = World::new();
        let key = world.key("1");
        world.reopen(&[&key], has_key.then_some(&key));
        let mut archiver = world.archiver_at(at(2, 100));
        // This one's uploads stand for those whose answers were lost.
        world.archiver_at(at(4, 500));
        assert_eq!(archiver.advance(at(4, 500)).unwrap().stored, at(4, 500));

        let name = Object::Whole(Segment { timeline: TimelineId(1), number: 4 }).name(SIZE);
        let clones = content(&world.lineage, 4, at(4, 900));
        world.store.create(&name, &zstd::encode_all(&clones[..], 1).unwrap()).unwrap();
        let error = archiver.advance(world.write(at(5, 0))).unwrap_err();
        assert!(matches!(error, Error::Store(StoreError::Conflict { .. })), "{error}");
    }
}

#[test]
fn a_late_upload_of_the_former_writer_does_not_stop_the_next() {
    let mut world = World::new();
    let key = world.key("1");
    world.reopen(&[&key], None);
    world.archiver_at(at(3, 100));
    world.promote(2, at(4, 100));
    let mut archiver = world.archiver();
    // The former writer runs another release, which compresses to another length.
    let name = Object::Whole(Segment { timeline: TimelineId(1), number: 3 }).name(SIZE);
    let whole = content(&world.lineage, 3, at(4, 0));
    world.store.create(&name, &zstd::encode_all(&whole[..], 9).unwrap()).unwrap();
    archiver.advance(world.write(at(4, 200))).unwrap();
    world.reopen(&[], Some(&key));
    assert_eq!(world.restored(at(2, 0)), at(4, 200));
}

#[test]
fn an_encrypted_object_is_read_from_any_byte() {
    let mut world = World::new();
    world.archiver_at(at(2, 100));
    let key = world.key("age.key");
    world.reopen(&[&key], Some(&key));
    let content: Vec<u8> = (0..200_000_u32).map(|at| (at % 251) as u8).collect();
    world.store.create("backup/a.zst", &content).unwrap();
    for offset in [0, 1, 65_535, 65_536, 131_072, 199_999] {
        let (mut rest, object) = (Vec::new(), world.store.read_from("backup/a.zst", offset as u64));
        std::io::copy(&mut object.unwrap(), &mut rest).unwrap();
        assert!(rest == content[offset..], "{offset}");
    }
}
