//! An HTTP proxy in front of a test's store, which spoils chosen requests.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::emulators::SECRET;

/// A fault of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The proxy answers with this status, and the store gets nothing.
    Status(u16),
    /// The proxy answers with this status and error code.
    Code(u16, &'static str),
    /// The store does the work, and its answer is lost.
    Lost,
    /// The second half of the answer is lost.
    Cut,
    /// The answer takes a second.
    Slow,
    /// No answer comes until the client gives up.
    Silent,
}

/// Faults in their order, each for the next request whose first line contains the text.
type Plan = Arc<Mutex<VecDeque<(&'static str, Fault)>>>;

pub(super) struct Proxy {
    pub(super) address: SocketAddr,
    plan: Plan,
    seen: Arc<Mutex<Vec<String>>>,
}

impl Proxy {
    /// Runs until the tests end.
    pub(super) fn start(store: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let this = Self {
            address: listener.local_addr().unwrap(),
            plan: Plan::default(),
            seen: Arc::default(),
        };
        let (plan, seen) = (Arc::clone(&this.plan), Arc::clone(&this.seen));
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (plan, seen) = (Arc::clone(&plan), Arc::clone(&seen));
                std::thread::spawn(move || serve(client, store, &plan, &seen));
            }
        });
        this
    }

    /// The heads of the requests with this method since the last call.
    pub(super) fn take(&self, method: &str) -> Vec<String> {
        let seen = std::mem::take(&mut *self.seen.lock().unwrap());
        seen.into_iter().filter(|request| request.starts_with(method)).collect()
    }

    /// Runs work with these faults, and checks that it met all of them.
    pub(super) fn with<T>(
        &self,
        (request, faults): (&'static str, &[Fault]),
        work: impl FnOnce() -> T,
    ) -> T {
        self.plan.lock().unwrap().extend(faults.iter().map(|fault| (request, *fault)));
        let result = work();
        assert_eq!(std::mem::take(&mut *self.plan.lock().unwrap()), []);
        result
    }
}

fn serve(
    mut client: TcpStream,
    store: SocketAddr,
    plan: &Plan,
    seen: &Mutex<Vec<String>>,
) -> io::Result<()> {
    let mut reader = BufReader::new(client.try_clone()?);
    let (first, head, length) = head(&mut reader)?;
    seen.lock().unwrap().push(format!("{first}{head}"));
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    let fault = {
        let mut plan = plan.lock().unwrap();
        let is_next = plan.front().is_some_and(|(text, _)| first.contains(text));
        is_next.then(|| plan.pop_front().unwrap().1)
    };
    let forward = || {
        let mut store = TcpStream::connect(store)?;
        store.write_all(format!("{first}{head}connection: close\r\n\r\n").as_bytes())?;
        store.write_all(&body)?;
        let mut answer = Vec::new();
        store.read_to_end(&mut answer).map(|_| answer)
    };
    let error = |status: u16, code: &str| {
        let xml = format!("<Error><Code>{code}</Code><Message>Not {SECRET}.</Message></Error>");
        let head = format!("content-length: {}\r\nconnection: close", xml.len());
        format!("HTTP/1.1 {status} Fault\r\n{head}\r\n\r\n{xml}").into_bytes()
    };
    match fault {
        None => client.write_all(&forward()?),
        Some(Fault::Status(status)) => client.write_all(&error(status, "Test")),
        Some(Fault::Code(status, code)) => client.write_all(&error(status, code)),
        Some(Fault::Lost) => forward().map(drop),
        Some(Fault::Cut) => forward().and_then(|all| client.write_all(&all[..all.len() / 2])),
        Some(Fault::Slow) => {
            std::thread::sleep(Duration::from_secs(1));
            client.write_all(&forward()?)
        }
        Some(Fault::Silent) => io::copy(&mut reader, &mut io::sink()).map(drop),
    }
}

/// Reads a request's first line, its headers, and the length of its body.
fn head(reader: &mut impl BufRead) -> io::Result<(String, String, usize)> {
    let (mut first, mut head, mut length) = (String::new(), String::new(), 0);
    reader.read_line(&mut first)?;
    for line in reader.lines() {
        let line = line?;
        match line.split_once(": ") {
            None => break,
            Some(("content-length", bytes)) => length = bytes.parse().unwrap(),
            // Translates Google's condition to that of S3, so that moto can stand in for Google.
            Some(("x-goog-if-generation-match", "0")) => head += "if-none-match: *\r\n",
            // moto fails on the empty token of Google's test account.
            Some(("authorization", token)) if token.starts_with("Bearer") => continue,
            Some(_) => {}
        }
        head += &format!("{line}\r\n");
    }
    // moto rejects anonymous reads, and checks no signature.
    if !head.contains("authorization: ") {
        head += "authorization: AWS4-HMAC-SHA256 Credential=test/20260101/us-east-1/s3/aws4_request, \
                 SignedHeaders=host, Signature=0\r\n";
    }
    Ok((first, head, length))
}
