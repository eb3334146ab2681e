//! The same tests for each kind of store, and the faults of object stores.

use std::io::Read;

use super::*;
use crate::limits::PART_BYTES;

/// Bytes that depend on their position.
fn pattern(length: usize) -> Vec<u8> {
    let block: Vec<u8> = (0..65_521_u32).map(|at| (at * 31 / 7) as u8).collect();
    let mut bytes = block.repeat(length / block.len() + 1);
    bytes.truncate(length);
    bytes
}

fn read(store: &dyn Store, name: &str) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    store.read(name)?.read_to_end(&mut bytes).map_err(|e| Error::reading(name, e))?;
    Ok(bytes)
}

/// Checks the contract of every store. The archive is empty at first.
fn keeps_the_contract(world: &World) {
    let store = &*world.store;
    assert_eq!(store.names("").unwrap(), [""; 0]);
    probe(store, "n1", &[]).unwrap();
    probe(store, "n2", &["n1".to_owned()]).unwrap();
    for content in [vec![], pattern(1000), pattern(2 * PART_BYTES + 5)] {
        let (name, bytes) = ("files/a/x.tar", content.len() as u64);
        store.create(name, &content).unwrap();
        store.create(name, &content).unwrap();
        let other = [&[9], content.get(1..).unwrap_or_default()].concat();
        assert!(matches!(store.create(name, &other), Err(StoreError::Conflict { .. })));
        assert!(read(store, name).unwrap() == content);
        for offset in [0, content.len() / 3] {
            let mut rest = Vec::new();
            store.read_from(name, offset as u64).unwrap().read_to_end(&mut rest).unwrap();
            assert!(rest == content[offset..]);
        }
        let mut unfinished = store.upload("files/a/y.tar").unwrap();
        unfinished.write_all(&content).unwrap();
        drop(unfinished);
        let found = store.list("files").unwrap();
        assert_eq!((found.len(), found[0].name.as_str(), found[0].bytes), (1, name, bytes));
        assert!(found[0].modified > 1_700_000_000_000);
        assert_eq!(store.list("file").unwrap(), [], "a folder is no prefix of a name");
        assert_eq!(store.names("files").unwrap(), ["a/"]);
        store.remove(name).unwrap();
        store.remove(name).unwrap();
        assert!(matches!(store.read(name), Err(StoreError::NotFound { .. })));
    }
    store.replace("head.json", b"1").unwrap();
    store.replace("head.json", b"2").unwrap();
    assert_eq!(read(store, "head.json").unwrap(), b"2");

    let mut archiver = world.archiver_at(at(8, 100));
    for byte in (200..1000).step_by(100) {
        archiver.advance(world.write(at(8, byte))).unwrap();
    }
    assert_eq!(world.archiver().stored(), at(8, 900));
    assert_eq!(world.restored(at(2, 0)), at(8, 900));
}

#[test]
fn a_directory_keeps_the_contract() {
    keeps_the_contract(&World::new());
}

#[cfg(feature = "cloud")]
mod buckets {
    use super::super::emulators::{Emulator, Kind, SECRET, write_env};
    use super::super::proxy::{Fault, Proxy};
    use super::*;
    use crate::limits::REQUEST_RETRIES;

    /// The faults that use up the retries of one request.
    const TRIES: usize = REQUEST_RETRIES + 1;

    fn world_at(to: &str, env: &str) -> World {
        let mut world = World::new();
        write_env(world.dir.path(), env);
        let access =
            Access { env_file: Some(world.dir.path().join(ENV_FILE)), ..Access::default() };
        world.store = open(to, "c1", &access).unwrap();
        world
    }

    fn words(error: &dyn std::error::Error) -> String {
        format!("{error}: {}", error.source().unwrap())
    }

    fn contract_of(kind: Kind) {
        let emulator = Emulator::start(kind);
        let env = emulator.env(emulator.address);
        keeps_the_contract(&world_at(emulator.to(), &env));
        let missing = world_at(&emulator.to().replace("backups", "missing"), &env);
        let error = missing.store.create("archive.json", b"{}").unwrap_err();
        assert!(error.hint().starts_with("Create the bucket"), "{}", words(&error));
    }

    #[test]
    #[ignore = "stores"]
    fn s3_keeps_the_contract() {
        contract_of(Kind::S3);
    }

    #[test]
    #[ignore = "stores"]
    fn azure_keeps_the_contract() {
        contract_of(Kind::Azure);
    }

    /// Google's XML API resembles S3. This shows no login at Google, and none of its own answers.
    #[test]
    #[ignore = "stores"]
    fn googles_client_keeps_the_contract_with_moto() {
        let emulator = Emulator::start(Kind::S3);
        let (proxy, dir) = (Proxy::start(emulator.address), tempfile::tempdir().unwrap());
        let account = serde_json::json!({ "gcs_base_url": format!("http://{}", proxy.address),
            "disable_oauth": true, "client_email": "", "private_key": "", "private_key_id": "" });
        let file = dir.path().join("account.json");
        fs::write(&file, account.to_string()).unwrap();
        let env = format!("GOOGLE_SERVICE_ACCOUNT={}", file.display());
        keeps_the_contract(&world_at("gs://backups", &env));
    }

    fn survives_faults(kind: Kind) {
        let emulator = Emulator::start(kind);
        let proxy = Proxy::start(emulator.address);
        let world = world_at(emulator.to(), &emulator.env(proxy.address));
        let mut archiver = world.archiver_at(at(2, 100));
        let mut advance = |faults: &[Fault], end| {
            proxy.with(("PUT", faults), || archiver.advance(world.write(end)))
        };
        let passing = [Fault::Status(500), Fault::Status(503), Fault::Lost, Fault::Slow];
        advance(&passing, at(3, 100)).unwrap();
        advance(&[Fault::Silent], at(3, 200)).unwrap();
        for (faults, retry, expected) in [
            (
                &[Fault::Status(503); TRIES][..],
                Retry::Backoff,
                "503 Service Unavailable: Test: Not",
            ),
            (&[Fault::Status(403)], Retry::Operator, "403 Forbidden: Test: Not (secret)"),
            (&[Fault::Lost; TRIES], Retry::Backoff, "the connection to the archive failed"),
        ] {
            let error = advance(faults, at(3, 300)).unwrap_err();
            assert!(words(&error).contains(expected), "{}", words(&error));
            assert!(!format!("{error:?} {:?}", world.store).contains(SECRET));
            assert_eq!(error.retry(), retry);
        }
        advance(&[], at(3, 400)).unwrap();
        assert_eq!(world.restored(at(2, 0)), at(3, 400));

        let (store, large) = (&*world.store, pattern(PART_BYTES + 5));
        let (part, complete) = match kind {
            Kind::S3 => ("partNumber", "?uploadId"),
            Kind::Azure => ("blockid", "blocklist"),
        };
        proxy.with((part, &[Fault::Status(503); TRIES]), || store.create("a", &large)).unwrap();
        proxy.with((complete, &[Fault::Lost]), || store.create("b", &large)).unwrap();
        for name in ["a", "b"] {
            let cuts = ("GET", &[Fault::Cut; TRIES + 1][..]);
            assert!(proxy.with(cuts, || read(store, name)).unwrap() == large);
        }
        let denied = [&[Fault::Cut][..], &[Fault::Status(403); TRIES]].concat();
        let error = proxy.with(("GET", &denied), || read(store, "a")).unwrap_err();
        assert!(matches!(error, Error::Store(_)), "a failing store is no damage: {error}");
    }

    #[test]
    #[ignore = "stores"]
    fn s3_survives_faults() {
        survives_faults(Kind::S3);
    }

    #[test]
    #[ignore = "stores"]
    fn azure_survives_faults() {
        survives_faults(Kind::Azure);
    }

    /// moto behind a proxy.
    fn proxied() -> (Emulator, Proxy, World) {
        let emulator = Emulator::start(Kind::S3);
        let proxy = Proxy::start(emulator.address);
        let world = world_at(emulator.to(), &emulator.env(proxy.address));
        (emulator, proxy, world)
    }

    #[test]
    #[ignore = "long, stores"]
    fn an_error_that_passes_is_repeated_whatever_its_status() {
        let (_emulator, proxy, world) = proxied();
        let codes =
            [(400, "RequestTimeout"), (409, "OperationAborted"), (400, "ThrottlingException")];
        let faults = codes.map(|(status, code)| Fault::Code(status, code));
        proxy.with(("PUT", &faults), || world.store.create("a", b"1")).unwrap();
        (0..9).for_each(|n| world.store.create(&format!("b{n}"), b"").unwrap());
        assert_eq!(proxy.with(("GET", &[Fault::Cut]), || world.store.names("")).unwrap().len(), 10);
        let error = proxy.with(("GET", &[faults[0]; TRIES]), || world.store.names("")).unwrap_err();
        assert!(
            words(&error).contains("returned 400 Bad Request: RequestTimeout"),
            "{}",
            words(&error)
        );
        proxy.take("");
        proxy
            .with(("PUT", &[Fault::Code(400, "InvalidArgument")]), || world.store.create("b", b""))
            .unwrap_err();
        assert_eq!(proxy.take("PUT").len(), 1);
    }

    const EXPIRED: Fault = Fault::Code(400, "ExpiredToken");

    #[test]
    #[ignore = "long, stores"]
    fn a_transfer_outlasts_its_token() {
        let (emulator, proxy, world) = proxied();
        let (store, large) = (&*world.store, pattern(PART_BYTES + 5));
        let steps = ["?uploads", "partNumber=1", "partNumber=2", "GET", "?uploadId", "PUT"];
        for (n, step) in steps.into_iter().enumerate() {
            let token = format!("AWS_SESSION_TOKEN=token-{n}");
            write_env(world.dir.path(), &(emulator.env(proxy.address) + &token));
            let content = if step == "PUT" { &large[..5] } else { &large };
            proxy.with((step, &[EXPIRED]), || store.create(&n.to_string(), content)).unwrap();
            assert!(proxy.take("").last().unwrap().contains(&format!("token-{n}")), "{step}");
        }
        // No new token comes for a while.
        proxy.with(("?uploadId", &[EXPIRED]), || store.create("late", &large)).unwrap();
        let late = [&[Fault::Cut][..], &[EXPIRED; TRIES]].concat();
        assert!(proxy.with(("GET", &late), || read(store, "late")).unwrap() == large);
        let error = proxy.with(("PUT", &[EXPIRED]), || store.create("small", b"")).unwrap_err();
        assert!(error.hint().starts_with("Write new credentials"), "{}", words(&error));
    }

    #[test]
    #[ignore = "long, stores"]
    fn a_bucket_with_object_lock_gets_checksums_and_no_needless_delete_marker() {
        let (_emulator, proxy, world) = proxied();
        let (store, large) = (&*world.store, pattern(PART_BYTES + 5));
        let checksums = || -> Vec<bool> {
            proxy.take("PUT").iter().map(|put| put.contains("x-amz-checksum-sha256")).collect()
        };
        let demand = [Fault::Code(400, "MissingContentMD5")];
        proxy.with(("PUT", &demand), || store.create("a.zst", b"1")).unwrap();
        store.create("b", &large).unwrap();
        assert_eq!(checksums(), [false, true, true, true]);
        assert!(read(store, "b").unwrap() == large);

        for methods in [["HEAD", "DELE"], ["HEAD", "HEAD"]] {
            proxy.take("");
            store.remove("a.zst").unwrap();
            assert_eq!(Vec::from_iter(proxy.take("").iter().map(|it| &it[..4])), methods);
        }
        let locked = [Fault::Code(403, "RetentionPolicyNotMet")];
        let error = proxy.with(("DELETE", &locked), || probe(store, "n1", &[])).unwrap_err();
        assert!(error.hint().contains("retention policy"), "{}", words(&error));
    }

    #[test]
    #[ignore = "long, stores"]
    fn the_announced_size_sets_the_size_of_all_parts() {
        let (_emulator, proxy, world) = proxied();
        let mut upload = world.store.upload_of("a.zst", 120_000_000_000).unwrap();
        upload.write_all(&pattern(36_000_005)).unwrap();
        upload.finish().unwrap();
        let puts = proxy.take("PUT");
        let length = |put: &String| {
            put.lines().find_map(|l| l.strip_prefix("content-length: ")?.parse().ok())
        };
        let mut lengths: Vec<u64> = puts.iter().filter_map(length).collect();
        lengths.sort_unstable();
        assert_eq!(lengths, [5, 18_000_000, 18_000_000]);
    }

    /// On a runtime's thread, as `quorate restore` calls. Azurite checks signatures; moto does not.
    #[tokio::test]
    #[ignore = "stores"]
    async fn corrected_credentials_need_no_restart() {
        let emulator = Emulator::start(Kind::Azure);
        let env = emulator.env(emulator.address);
        let world = world_at(emulator.to(), &env.replace(SECRET, "d3Jvbmcta2V5"));
        let error = world.store.create("archive.json", b"{}").unwrap_err();
        assert!(words(&error).contains("403 Forbidden: Auth"), "{}", words(&error));
        write_env(world.dir.path(), &env);
        world.store.create("archive.json", b"{}").unwrap();
    }
}
