//! Signed HTTP requests over a connection that stays open.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use quorate_dynamodb::Secret;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::limits;

/// An access key.
#[derive(Debug, Clone)]
pub struct Credentials {
    /// The key's id.
    pub id: String,
    /// The key's secret.
    pub secret: Arc<Secret>,
    /// Seconds by which a test has moved the nodes' clocks.
    pub ahead: Arc<AtomicU64>,
}

impl Credentials {
    /// Builds a signed HTTP request. `headers` holds extra header lines.
    pub fn request(&self, operation: &str, body: &str, headers: &str) -> Vec<u8> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let (target, now) =
            (format!("DynamoDB_20120810.{operation}"), now + self.ahead.load(Ordering::Relaxed));
        let (date, signature) = quorate_dynamodb::sign(
            &self.id,
            &self.secret,
            "quorate",
            &target,
            body.as_bytes(),
            now,
        );
        let request = format!(
            "POST / HTTP/1.1\r\nhost: quorate\r\nx-amz-target: {target}\r\nx-amz-date: {date}\r\n\
             authorization: {signature}\r\ncontent-type: application/x-amz-json-1.0\r\n{headers}\
             content-length: {}\r\n\r\n{body}",
            body.len()
        );
        request.into_bytes()
    }
}

/// A server's answer.
#[derive(Debug, Default)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// Whether hints counted as confirmations.
    pub used_hints: bool,
    /// JSON.
    pub body: Vec<u8>,
}

impl Response {
    /// The body, if the request succeeded.
    pub fn success(self) -> Result<Value> {
        ensure!(self.status == 200, "{}: {}", self.status, String::from_utf8_lossy(&self.body));
        Ok(serde_json::from_slice(&self.body)?)
    }

    /// Whether the body contains this text.
    pub fn says(&self, text: &str) -> bool {
        String::from_utf8_lossy(&self.body).contains(text)
    }
}

/// A connection to a node's port for quorum tables.
#[derive(Debug)]
pub struct Connection(BufReader<TcpStream>);

impl Connection {
    /// Connects.
    pub async fn open(at: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(at).await?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends a request and reads its answer.
    pub async fn send(&mut self, request: &[u8]) -> io::Result<Response> {
        tokio::time::timeout(limits::ANSWER, self.exchange(request)).await?
    }

    async fn exchange(&mut self, request: &[u8]) -> io::Result<Response> {
        self.0.write_all(request).await?;
        let (mut response, mut line) = (Response::default(), String::new());
        while line != "\r\n" {
            line.clear();
            if self.0.read_line(&mut line).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            line.make_ascii_lowercase();
            let mut words = line.split_ascii_whitespace();
            let (name, number) =
                (words.next(), words.next().and_then(|word| word.parse::<usize>().ok()));
            match (name, number) {
                (Some("http/1.1"), Some(status)) => response.status = status as u16,
                (Some("content-length:"), Some(length)) => response.body.resize(length, 0),
                (Some("x-quorate-hints:"), _) => response.used_hints = true,
                _ => {}
            }
        }
        self.0.read_exact(&mut response.body).await?;
        Ok(response)
    }
}
