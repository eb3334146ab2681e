//! Real files that are damaged or fail, under n2 of a simulated cluster.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tempfile::TempDir;
use tokio::time::sleep;

use super::host::Disk;
use super::world::{World, name, named, play};
use crate::Node;
use crate::engine::distrust;
use crate::engine::{Counted, Engine, Fjall, TOKENS};
use crate::message::{Reply, Request, Span};

const T: &str = "table";
const ITEMS: i64 = 30;

async fn open(world: &World, dir: &Path) -> io::Result<Node> {
    let process = world.process(2);
    let node = Node::open_on(name(2), dir, process.clone(), process).await?;
    world.with(name(2), |host| host.node = Some(node.instance()));
    Ok(node)
}

async fn stop(world: &World, node: Node) {
    world.crash(2);
    drop(node);
    sleep(Duration::from_secs(20)).await;
}

/// Lets n2 reopen a failed store, and connects the successor to the network.
async fn recover(world: &World, node: &Node) {
    sleep(Duration::from_secs(2)).await;
    world.with(name(2), |host| host.node = Some(node.instance()));
}

/// Returns the directory of the stopped n2, which has confirmed items together with n1 alone.
async fn filled(world: &World, tags: &[(&str, &str)]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    world.crash(2);
    let node = open(world, dir.path()).await.unwrap();
    world.create(T, tags).await.unwrap();
    world.lose(|from, to, request| match request {
        Request::Merge { .. } => to == 3 && from != 3,
        Request::Digests { .. } => from == 3,
        _ => false,
    });
    for value in 1..=ITEMS {
        // Values of this size go into the engine's files for blobs.
        let item = json!({
            "k": { "S": format!("key-{value:02}") },
            "v": { "N": value.to_string() },
            "pad": { "S": format!("pad-{value:02}{}", "x".repeat(1100)) },
        });
        // Some items of a table with fewer copies are n3's.
        let put = world.ask(1, "PutItem", json!({ "TableName": T, "Item": item })).await;
        assert!(put.is_ok() || !tags.is_empty());
    }
    stop(world, node).await;
    dir
}

/// Overwrites a file where `text` last occurs.
fn overwrite(file: &Path, text: &str, with: &[u8]) {
    let bytes = fs::read(file).unwrap();
    let head = &bytes[..bytes.len().min(1 << 20)];
    let at = head.windows(text.len()).rposition(|bytes| bytes == text.as_bytes()).unwrap();
    OpenOptions::new().write(true).open(file).unwrap().write_all_at(with, at as u64).unwrap();
}

fn journal(dir: &TempDir) -> PathBuf {
    dir.path().join("0.jnl")
}

fn has_lost_copies(world: &World) -> bool {
    let layout = &world.state().tables.layout;
    layout.ranges().any(|range| layout.readers(range).iter().any(|place| place.lost))
}

/// Checks that n2 gets all items back.
async fn assert_refilled(world: &World) {
    world.isolate(0);
    world.rest().await;
    assert!(!has_lost_copies(world));
    world.isolate(2);
    for value in 1..=ITEMS {
        assert_eq!(world.get_from(1, 2, T, &format!("key-{value:02}")).await, Ok(value));
    }
}

/// Changes n2's files, and starts n2 while n1 is away. Returns whether n2 set its store aside.
fn is_noticed(damage: impl FnOnce(&TempDir)) -> bool {
    play(1, None, async |world| {
        let dir = filled(world, &[]).await;
        damage(&dir);
        world.isolate(1);
        let node = open(world, dir.path()).await.unwrap();
        assert!(has_lost_copies(world));
        assert!(world.ask(3, "GetItem", named(T, "key-30")).await.is_err());
        assert!(!node.status().is_current(name(2)));
        assert_refilled(world).await;
        let is_aside = dir.path().join("damaged-1/0.jnl").exists();
        assert_eq!(node.status().problems.iter().any(|p| p.contains("damaged-1")), is_aside);

        // The doubt ends with the refill.
        stop(world, node).await;
        let _node = open(world, dir.path()).await.unwrap();
        assert!(!has_lost_copies(world));
        is_aside
    })
}

#[test]
fn a_journal_with_a_block_of_zeros_is_refilled() {
    assert!(!is_noticed(|dir| overwrite(&journal(dir), "pad-10", &[0; 4096])));
}

#[test]
fn a_missing_journal_or_receipt_is_noticed() {
    is_noticed(|dir| fs::remove_file(journal(dir)).unwrap());
    assert!(!is_noticed(|dir| fs::remove_file(dir.path().join("receipt")).unwrap()));
}

#[test]
fn a_store_that_cannot_open_is_set_aside_and_refilled() {
    assert!(is_noticed(|dir| overwrite(&journal(dir), "pad-10", b"bad")));
    assert!(is_noticed(|dir| fs::write(dir.path().join("version"), [0; 4]).unwrap()));
}

#[test]
fn a_distrusted_store_is_refilled() {
    assert!(!is_noticed(|dir| distrust(dir.path(), "a test").unwrap()));
    let dir = tempfile::tempdir().unwrap();
    distrust(&dir.path().join("unused"), "a test").unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn a_torn_last_batch_is_a_loss_only_if_it_was_confirmed() {
    assert!(!is_noticed(|dir| overwrite(&journal(dir), "pad-30", b"bad")));
    play(1, None, async |world| {
        let dir = filled(world, &[]).await;
        let unconfirmed = [(b"x".to_vec(), Some(Bytes::from("unconfirmed")))].into();
        Fjall::open(dir.path()).unwrap().commit(&unconfirmed).unwrap();
        overwrite(&journal(&dir), "unconfirmed", &[0; 4]);
        let _node = open(world, dir.path()).await.unwrap();
        assert!(!has_lost_copies(world));
        world.isolate(2);
        assert_eq!(world.get_from(1, 2, T, "key-30").await, Ok(30));
    });
}

#[test]
fn a_damaged_store_with_an_only_copy_stays_as_it_is() {
    play(1, None, async |world| {
        let dir = filled(world, &[("n", "1")]).await;
        overwrite(&journal(&dir), "token", b"bad");
        let before = fs::read(journal(&dir)).unwrap();
        for _ in 0..2 {
            let error = open(world, dir.path()).await.err().unwrap().to_string();
            assert!(error.contains("damaged") && error.contains("the only copy"), "{error}");
        }
        assert!(fs::read(journal(&dir)).unwrap() == before);
    });
}

#[test]
fn a_store_that_is_only_locked_stays_as_it_is() {
    play(1, None, async |world| {
        let dir = filled(world, &[]).await;
        let other = Fjall::open(dir.path()).unwrap();
        let error = open(world, dir.path()).await.err().unwrap().to_string();
        assert!(error.contains("another process"), "{error}");
        drop(other);
        let _node = open(world, dir.path()).await.unwrap();
        assert!(!has_lost_copies(world));
    });
}

#[test]
fn damage_that_a_read_finds_is_repaired_without_a_restart() {
    play(1, None, async |world| {
        let dir = filled(world, &[]).await;
        {
            let database = fjall::Database::builder(dir.path()).open().unwrap();
            let keys = database.keyspace("tables", Default::default).unwrap();
            keys.rotate_memtable_and_wait().unwrap();
        }
        let blobs = fs::read_dir(dir.path().join("keyspaces/1/blobs")).unwrap();
        overwrite(&blobs.flatten().next().unwrap().path(), "pad-10", b"bad");
        let node = open(world, dir.path()).await.unwrap();
        world.lose(|_, _, _| false);
        assert_eq!(world.get(2, T, "key-10").await, Ok(10));
        recover(world, &node).await;
        assert!(dir.path().join("damaged-1").exists());
        assert_refilled(world).await;
    });
}

#[test]
fn a_failed_store_opens_again_and_its_predecessor_answers_nothing() {
    play(1, None, async |world| {
        let dir = filled(world, &[]).await;
        let node = open(world, dir.path()).await.unwrap();
        node.set_port(Some(Ok("n2:8000".to_owned())));
        world.put(1, T, "cached", 1).await.unwrap();
        let (old, layout) = (node.instance(), world.state().tables.layout.clone());
        old.upkeep.node.replica.store.fail(&io::ErrorKind::StorageFull.into());
        recover(world, &node).await;
        assert!(!Arc::ptr_eq(&old, &node.instance()));
        world.put(1, T, "cached", 2).await.unwrap();
        world.rest().await;
        assert_eq!(world.state().tables.layout, layout, "no copy was lost");
        let report = node.instance().upkeep.report();
        assert_eq!((report.problem, report.address.as_deref()), (None, Some("n2:8000")));

        let key = world.key(T, "cached");
        let (range, watermark) = (key.range(), Default::default());
        let read = Request::Read { range, watermark, span: Span::Keys(vec![key]) };
        assert!(matches!(old.upkeep.node.call(&layout, name(2), read).await, Reply::Failed));
    });
}

/// An older journal file can lose its end while the newest one is whole.
#[test]
fn a_gap_between_commits_is_noticed_once() {
    let disk = Arc::new(Disk::default());
    let open = || Counted::open(disk.clone(), disk.clone(), None).unwrap();
    let register = |engine: &Counted| {
        engine.commit(&[(TOKENS.to_vec(), Some(Bytes::new()))].into()).unwrap();
    };
    let engine = open();
    register(&engine);
    let before = disk.contents.lock().unwrap().clone();
    register(&engine);
    *disk.contents.lock().unwrap() = before;
    register(&engine);
    let engine = open();
    assert_eq!(engine.get(TOKENS).unwrap(), None);
    register(&engine);
    assert!(open().get(TOKENS).unwrap().is_some());
}
