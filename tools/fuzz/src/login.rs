//! The target `login`: a client's whole conversation with a gateway. There is no PostgreSQL: tasks
//! simulate the servers behind the gateway, and misbehave if the input demands it.

mod server;
mod world;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_gateway::Sessions;
use quorate_gateway::fuzz::Rig;
use quorate_wire::Startup;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::task::LocalSet;

use crate::knob;
use crate::memory::peak;
use server::Script;
use world::Town;

/// Buffer size of a simulated connection.
const PIPE: usize = 32 * 1024;
/// Longest conversation, by the simulated clock.
const EVER: Duration = Duration::from_secs(3_600);
/// Most memory that the gateway may use for one client.
const HELD_MAX: usize = 12 * 1024 * 1024;
/// How many bytes a client sends that never reads.
const FLOOD: usize = 2 * 1024 * 1024;

/// How to use the input. The two lowest bits select the client.
#[derive(Clone, Copy)]
pub struct How(pub u8);

impl How {
    /// A client that sends only the input.
    pub const STRANGER: u8 = 0;
    /// A client that has logged in without a password, and then sends the input.
    pub const TRUSTED: u8 = 1;
    /// The same for a client of the console.
    pub const CONSOLE: u8 = 2;
    /// Another node's gateway.
    pub const NODE: u8 = 3;
    /// There is a writer.
    pub const WRITER: u8 = 4;
    /// There is a replica.
    pub const REPLICA: u8 = 8;
    /// The pool mode is `session`.
    pub const SESSION: u8 = 16;
    /// The servers misbehave as the input demands.
    pub const MAD: u8 = 32;
    /// The client repeats its input and reads nothing until it has sent [`FLOOD`] bytes.
    pub const DEAF: u8 = 64;
    /// The gateway has other settings than the default, see [`Town::new`].
    pub const STRICT: u8 = 128;

    fn has(self, bit: u8) -> bool {
        self.0 & bit != 0
    }

    fn client(self) -> u8 {
        self.0 & 3
    }
}

/// The input consists of [`How`], the size of chunks, the length of the servers' [`Script`] (a byte
/// each), this script, and the bytes that the client sends.
pub fn check(mut data: &[u8]) {
    let how = How(knob(&mut data));
    let chunk = usize::from(knob(&mut data));
    let script = usize::from(knob(&mut data)).min(data.len());
    let (script, sent) = data.split_at(script);
    let script = Arc::new(Script::new(if how.has(How::MAD) { script } else { &[] }));
    let (answered, held) = peak(|| run(how, chunk, script, sent));
    let most = 256 * 1024 + 1024 * sent.len();
    assert!(how.has(How::DEAF) || answered <= most, "{answered} bytes for {}", sent.len());
    assert!(held <= HELD_MAX, "{held} bytes of memory for {}", sent.len());
}

/// Runs the conversation, and returns the number of bytes that the gateway sent.
fn run(how: How, chunk: usize, script: Arc<Script>, sent: &[u8]) -> usize {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime");
    let local = LocalSet::new();
    local.block_on(&runtime, async {
        let world = Arc::new(Town::new(how, script));
        let (ours, theirs) = tokio::io::duplex(PIPE);
        let served = async {
            if how.client() == How::NODE {
                let sessions = Sessions::new(world, 10, Arc::new(|_| Box::pin(async { false })));
                let _ = sessions.serve(theirs, || true).await;
            } else {
                let address = SocketAddr::from(([127, 0, 0, 1], 5432));
                Rig::new(world).visit(Box::new(theirs), address).await;
            }
        };
        let both = async { tokio::join!(served, client(how, chunk, ours, sent)).1 };
        match tokio::time::timeout(EVER, both).await {
            Ok(answered) => answered,
            Err(_) => panic!("the client has left, but the gateway still serves it"),
        }
    })
}

async fn client(how: How, chunk: usize, stream: DuplexStream, sent: &[u8]) -> usize {
    let (mut from, mut to) = tokio::io::split(stream);
    let first = |user, database| Startup::new(&[("user", user), ("database", database)]).encode();
    let first = match how.client() {
        How::TRUSTED => first("app", "app"),
        How::CONSOLE => first("boss", "quorate"),
        _ => bytes::BytesMut::new(),
    };
    let sends = async {
        to.write_all(&first).await?;
        for part in sent.chunks(if chunk == 0 { usize::MAX } else { chunk }) {
            to.write_all(part).await?;
            if chunk > 0 {
                tokio::task::yield_now().await;
            }
        }
        if how.has(How::DEAF) && !sent.is_empty() {
            for _ in 0..FLOOD / sent.len().max(16) {
                // The gateway may stop reading from a client that does not read.
                let write = to.write_all(sent);
                if tokio::time::timeout(Duration::from_secs(30), write).await.is_err() {
                    break;
                }
            }
        }
        std::io::Result::Ok(())
    };
    let mut answered = 0;
    let mut room = vec![0; PIPE];
    if how.has(How::DEAF) {
        let _ = sends.await;
    } else {
        // Read while sending: otherwise the gateway could stop reading.
        let mut sends = std::pin::pin!(sends);
        loop {
            tokio::select! {
                biased;
                _ = &mut sends => break,
                read = from.read(&mut room) => match read {
                    Ok(n) if n > 0 => answered += n,
                    _ => break,
                },
            }
        }
    }
    let _ = to.shutdown().await;
    while let Ok(n @ 1..) = from.read(&mut room).await {
        answered += n;
    }
    answered
}
