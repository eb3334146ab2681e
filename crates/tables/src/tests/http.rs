//! The HTTP port: stalled uploads, and the answer for load balancers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_core::Change;
use quorate_core::tables::TablesChange;
use quorate_dynamodb::{Secret, sign};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, sleep};

use super::world::{World, name, play, settle};
use crate::api;
use crate::limits::{UPLOAD_MEDIUM_BYTES, UPLOAD_SILENCE_MAX};

const KEY: &str = "QK00";

async fn send(world: &World, node: usize, bytes: &str) -> DuplexStream {
    let (mut client, server) = tokio::io::duplex(bytes.len() + 1024);
    let service = Arc::clone(&world.node(node).unwrap().service);
    tokio::spawn(api::serve(Box::new(server), move || Arc::clone(&service)));
    client.write_all(bytes.as_bytes()).await.unwrap();
    client
}

async fn status(mut client: DuplexStream) -> u16 {
    let mut line = [0; "HTTP/1.1 200".len()];
    client.read_exact(&mut line).await.unwrap();
    String::from_utf8_lossy(&line[9..]).parse().unwrap()
}

/// A signed `PutItem` in one chunk. Spaces fill the body up to `bytes`.
fn chunked_put(world: &World, bytes: usize) -> String {
    let body = json!({ "TableName": "table", "Item": { "k": { "S": "a" } } }).to_string();
    let body = format!("{body}{}", " ".repeat(bytes - body.len()));
    let (secret, target) = (crate::secret(&world.state(), KEY), "DynamoDB_20120810.PutItem");
    let now = world.wall(name(1)) / 1_000_000;
    let (date, signature) = sign(KEY, &Secret::new(secret), "n1", target, body.as_bytes(), now);
    format!(
        "POST / HTTP/1.1\r\nhost: n1\r\nx-amz-target: {target}\r\nx-amz-date: {date}\r\n\
         authorization: {signature}\r\ntransfer-encoding: chunked\r\n\r\n\
         {bytes:x}\r\n{body}\r\n0\r\n\r\n"
    )
}

#[test]
fn stalled_uploads_delay_no_ordinary_request_and_end_with_an_error_that_sdks_retry() {
    play(1, None, async |world| {
        world.create("table", &[]).await.unwrap();
        let change = TablesChange::AddKey { id: KEY.to_owned(), name: "shop".to_owned() };
        world.apply(Change::Tables { change }).unwrap();
        let huge = 2 * UPLOAD_MEDIUM_BYTES;
        let mut stalled = Vec::new();
        for (clients, bytes) in [(300, 100), (10, 100_000), (2, huge)] {
            let request = chunked_put(world, bytes);
            for _ in 0..clients {
                stalled.push(send(world, 1, &request[..request.len() - 20]).await);
            }
        }
        settle().await;
        let began = Instant::now();
        for bytes in [100, 500_000] {
            assert_eq!(status(send(world, 1, &chunked_put(world, bytes)).await).await, 200);
        }
        assert!(began.elapsed() < Duration::from_secs(1));
        assert_eq!(status(send(world, 1, &chunked_put(world, huge)).await).await, 200);
        for client in stalled {
            assert_eq!(status(client).await, 503);
        }
        assert!(began.elapsed() <= UPLOAD_SILENCE_MAX);
    });
}

async fn health(world: &World) -> Vec<u16> {
    sleep(Duration::from_secs(3)).await;
    let mut all = Vec::new();
    for node in 1..=3 {
        all.push(status(send(world, node, "GET / HTTP/1.1\r\nhost: n\r\n\r\n").await).await);
    }
    all
}

#[test]
fn only_a_node_that_can_serve_is_healthy() {
    play(1, None, async |world| {
        assert_eq!(health(world).await, [200; 3]);
        world.create("sloppy", &[("sloppy", "true")]).await.unwrap();
        world.isolate(3);
        assert_eq!(health(world).await, [200; 3]);
        world.isolate(0);
        world.create("table", &[]).await.unwrap();
        // No other node could serve the items of `single` that n3 keeps.
        world.create("single", &[("n", "1")]).await.unwrap();
        world.isolate(3);
        assert_eq!(health(world).await, [200, 200, 503]);
        world.isolate(0);
        assert_eq!(health(world).await, [200; 3]);

        for node in [2, 3] {
            world.with(name(node), |host| host.disk.is_full.store(true, Ordering::Relaxed));
        }
        world.put(1, "table", "a", 0).await.unwrap_err();
        assert_eq!(health(world).await, [503; 3]);
        assert_eq!(world.node(1).unwrap().upkeep.status().activity(name(2)), "has a problem");
    });
}
