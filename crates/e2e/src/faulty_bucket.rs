//! SeaweedFS behind an HTTP proxy that spoils random requests, as a provider's service does on a bad day.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use anyhow::Result;

use crate::limits;
use crate::random::Random;
use crate::seaweed::Seaweed;

/// Errors that the providers' own clients repeat.
const ERRORS: [(u16, &str); 9] = [
    (400, "RequestTimeout"),
    (400, "Throttling"),
    (400, "IncompleteBody"),
    (409, "ConditionalRequestConflict"),
    (409, "OperationAborted"),
    (429, "TooManyRequests"),
    (500, "InternalError"),
    (502, "BadGateway"),
    (503, "SlowDown"),
];
/// A throttled answer arrives in pieces of this size, with this pause between them.
const THROTTLE: (usize, Duration) = (256 * 1024, Duration::from_millis(50));
/// Longer than Quorate waits for an answer.
const LONG_STALL: Duration = Duration::from_secs(35);

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The store gets nothing, and the client this status and code.
    Error(u16, &'static str),
    /// The store does the work, and the client gets an error.
    LateError,
    /// The store does the work, and its answer is lost.
    Lost,
    /// The connection ends before the request has arrived.
    CutRequest,
    /// The connection ends in the middle of the answer.
    CutAnswer,
    /// The request arrives late, maybe after the client has repeated it.
    Stall(Duration),
    /// The answer trickles.
    Throttle,
}

struct Weather {
    random: Random,
    /// Of a thousand requests, so many meet a fault.
    permille: usize,
    /// Whether all requests wait without an answer, and are then dropped.
    hangs: bool,
    faults: usize,
}

/// The server and its proxy, which end when this is dropped.
pub struct FaultyBucket {
    _store: Seaweed,
    address: SocketAddr,
    weather: Arc<Mutex<Weather>>,
}

fn lock(weather: &Mutex<Weather>) -> MutexGuard<'_, Weather> {
    weather.lock().unwrap_or_else(PoisonError::into_inner)
}

impl FaultyBucket {
    /// Starts without faults.
    pub fn start(seed: u64) -> Result<Self> {
        let (store, listener) = (Seaweed::start()?, TcpListener::bind("127.0.0.1:0")?);
        let weather = Weather { random: Random::new(seed), permille: 0, hangs: false, faults: 0 };
        let (weather, address) = (Arc::new(Mutex::new(weather)), listener.local_addr()?);
        let (shared, target) = (Arc::downgrade(&weather), store.address());
        std::thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| shared.strong_count() > 0) {
                let weather = shared.clone();
                std::thread::spawn(move || serve(client, target, &weather));
            }
        });
        Ok(Self { _store: store, address, weather })
    }

    /// The text of `archive.env`.
    pub fn env(&self) -> String {
        Seaweed::env_for(&format!("http://{}", self.address))
    }

    /// Spoils so many of a thousand requests from now on.
    pub fn spoil(&self, permille: usize) {
        lock(&self.weather).permille = permille;
    }

    /// Begins or ends an outage in which nothing answers.
    pub fn hang(&self, hangs: bool) {
        lock(&self.weather).hangs = hangs;
    }

    /// The number of spoiled requests.
    pub fn faults(&self) -> usize {
        lock(&self.weather).faults
    }
}

impl Weather {
    /// An answer to `HEAD` has no body, and so no code.
    fn draw(&mut self, is_head: bool) -> Option<Fault> {
        let random = &mut self.random;
        if !random.chance(self.permille) {
            return None;
        }
        self.faults += 1;
        let (status, code) = if is_head { (503, "SlowDown") } else { *random.pick(&ERRORS) };
        Some(match random.below(200) {
            0 => Fault::Stall(LONG_STALL),
            1..20 => Fault::Stall(Duration::from_millis(random.between(100, 2000))),
            20..40 => Fault::Throttle,
            40..60 => Fault::Lost,
            60..80 => Fault::LateError,
            80..100 => Fault::CutRequest,
            100..120 => Fault::CutAnswer,
            _ => Fault::Error(status, code),
        })
    }
}

/// Serves one request.
fn serve(
    mut client: TcpStream,
    store: SocketAddr,
    weather: &Weak<Mutex<Weather>>,
) -> io::Result<()> {
    let mut reader = BufReader::new(client.try_clone()?);
    let (mut request, length) = head(&mut reader)?;
    let hangs = || weather.upgrade().is_some_and(|it| lock(&it).hangs);
    if hangs() {
        while hangs() {
            std::thread::sleep(limits::POLL);
        }
        return Ok(());
    }
    let fault = weather.upgrade().and_then(|it| lock(&it).draw(request.starts_with(b"HEAD")));
    if matches!(fault, Some(Fault::CutRequest)) {
        return io::copy(&mut reader.take(length / 2), &mut io::sink()).map(drop);
    }
    if reader.take(length).read_to_end(&mut request)? < length as usize {
        return Ok(());
    }
    let forward = || {
        let (mut store, mut answer) = (TcpStream::connect(store)?, Vec::new());
        // A store that refuses a request may answer, and reset the connection, before it has read the body.
        let _ = store.write_all(&request);
        let _ = store.read_to_end(&mut answer);
        io::Result::Ok(answer)
    };
    match fault {
        None | Some(Fault::CutRequest) => client.write_all(&forward()?),
        Some(Fault::Error(status, code)) => client.write_all(&error(status, code)),
        Some(Fault::LateError) => {
            forward().and_then(|_| client.write_all(&error(500, "InternalError")))
        }
        Some(Fault::Lost) => forward().map(drop),
        Some(Fault::CutAnswer) => forward().and_then(|all| client.write_all(&all[..all.len() / 2])),
        Some(Fault::Stall(pause)) => {
            std::thread::sleep(pause);
            client.write_all(&forward()?)
        }
        Some(Fault::Throttle) => forward()?.chunks(THROTTLE.0).try_for_each(|piece| {
            std::thread::sleep(THROTTLE.1);
            client.write_all(piece)
        }),
    }
}

/// Reads a request's head, to be sent on, and the length of its body.
fn head(reader: &mut impl BufRead) -> io::Result<(Vec<u8>, u64)> {
    let (mut head, mut length) = (String::new(), 0);
    for line in reader.lines() {
        let line = line?;
        if line.is_empty() {
            return Ok((format!("{head}connection: close\r\n\r\n").into_bytes(), length));
        }
        length =
            line.strip_prefix("content-length: ").and_then(|it| it.parse().ok()).unwrap_or(length);
        head += &format!("{line}\r\n");
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}

fn error(status: u16, code: &str) -> Vec<u8> {
    let xml = format!("<Error><Code>{code}</Code><Message>A fault of the test.</Message></Error>");
    let head = format!("content-length: {}\r\nconnection: close", xml.len());
    format!("HTTP/1.1 {status} Fault\r\n{head}\r\n\r\n{xml}").into_bytes()
}
