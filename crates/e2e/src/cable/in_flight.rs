//! The bytes that travel in one direction of a long cable. Many pieces travel at once, so distance
//! delays each of them without making it wait for the one before.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::tcp::ReadHalf;
use tokio::time::{Instant, timeout_at};

use crate::limits::CABLE_CHUNK;

/// The most bytes in flight: the largest send buffer that Linux gives a connection by default.
const WINDOW: usize = 4 * 1024 * 1024;

pub(super) struct InFlight<'a> {
    sender: ReadHalf<'a>,
    chunk: Vec<u8>,
    /// The result of each read, with the time of its arrival.
    pieces: VecDeque<(Instant, io::Result<usize>)>,
    /// The bytes of all pieces.
    bytes: Vec<u8>,
}

impl<'a> InFlight<'a> {
    pub(super) fn new(sender: ReadHalf<'a>) -> Self {
        Self { sender, chunk: vec![0; CABLE_CHUNK], pieces: VecDeque::new(), bytes: Vec::new() }
    }

    /// Waits for the next bytes to arrive. Returns none at the stream's end, which travels as long
    /// as bytes do. The delay is a function because it may change during the wait.
    pub(super) async fn next(&mut self, delay: impl Fn() -> Duration) -> io::Result<Vec<u8>> {
        loop {
            match self.pieces.front().map(|(arrival, _)| *arrival) {
                None => self.read(&delay).await,
                Some(arrival) if arrival <= Instant::now() => return self.take_arrived(),
                Some(arrival) if self.can_read() => {
                    // The next turn of the loop notices a timeout.
                    let _ = timeout_at(arrival, self.read(&delay)).await;
                }
                Some(arrival) => tokio::time::sleep_until(arrival).await,
            }
        }
    }

    fn can_read(&self) -> bool {
        let has_ended = matches!(self.pieces.back(), Some((_, Ok(0) | Err(_))));
        !has_ended && self.bytes.len() < WINDOW
    }

    async fn read(&mut self, delay: &impl Fn() -> Duration) {
        let read = self.sender.read(&mut self.chunk).await;
        if let Ok(length) = read {
            self.bytes.extend_from_slice(&self.chunk[..length]);
        }
        self.pieces.push_back((Instant::now() + delay(), read));
    }

    fn take_arrived(&mut self) -> io::Result<Vec<u8>> {
        let mut length = self.pieces.pop_front().map_or(Ok(0), |(_, read)| read)?;
        while let Some(&(arrival, Ok(more @ 1..))) = self.pieces.front()
            && arrival <= Instant::now()
        {
            length += more;
            self.pieces.pop_front();
        }
        let rest = self.bytes.split_off(length);
        Ok(std::mem::replace(&mut self.bytes, rest))
    }
}
