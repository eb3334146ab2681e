//! Asks a walreceiver's first questions together with its login.
//!
//! A walreceiver asks for the system's identity before each stream, and for the history of a new
//! timeline, and waits a round trip for each answer. A writer's answers stay true for its term: of
//! the identity, a walreceiver needs the position only if it is ahead of it, and then asks again.

use std::io;

use bytes::{Bytes, BytesMut};
use quorate_core::TimelineId;
use quorate_wire::replication::put_query;
use quorate_wire::{frame, startup};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::limits;

const READY_FOR_QUERY: u8 = b'Z';

/// Queries as a walreceiver sends them, each with its whole answer.
#[derive(Default)]
pub(crate) struct Prefetched {
    answers: Vec<(Bytes, Bytes)>,
    /// Which of them the client's last request was.
    last: Option<usize>,
}

impl Prefetched {
    /// Logs the client in to a server that writes `timeline`, and asks for no password. `early` is
    /// what the client has sent so far.
    pub(crate) async fn log_in(
        client: &mut (impl AsyncRead + AsyncWrite + Unpin),
        early: &[u8],
        tunnel: &mut (impl AsyncRead + AsyncWrite + Unpin),
        timeline: TimelineId,
    ) -> io::Result<Self> {
        let mut request = BytesMut::from(early);
        // On a unix socket, libpq negotiates no encryption before its startup packet.
        while startup::parse(&request).map_err(io::Error::other)?.is_none() {
            if client.read_buf(&mut request).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let mut queries = vec![query("IDENTIFY_SYSTEM")];
        // The first timeline has no history.
        queries
            .extend((timeline.0 > 1).then(|| query(&format!("TIMELINE_HISTORY {}", timeline.0))));
        request.extend_from_slice(&queries.concat());
        tunnel.write_all(&request).await?;
        tunnel.flush().await?;
        let mut answer = BytesMut::new();
        let login = read_answer(tunnel, &mut answer).await;
        // A refusal belongs into the log of the local server.
        client.write_all(&answer.split()).await?;
        login?;
        let mut prefetched = Self::default();
        for query in queries {
            read_answer(tunnel, &mut answer).await?;
            prefetched.answers.push((query, answer.split().freeze()));
        }
        Ok(prefetched)
    }

    /// The answer, if these bytes are one of the queries. A query that follows itself has none: newer
    /// walreceivers repeat `IDENTIFY_SYSTEM` until the server has flushed the WAL that they want.
    pub(crate) fn answer(&mut self, request: &[u8]) -> Option<Bytes> {
        let found = self.answers.iter().position(|(query, _)| query == request);
        let before = std::mem::replace(&mut self.last, found);
        found.filter(|_| found != before).map(|at| self.answers[at].1.clone())
    }
}

pub(crate) fn query(text: &str) -> Bytes {
    let mut message = BytesMut::new();
    put_query(&mut message, text);
    message.freeze()
}

/// Reads up to the next ReadyForQuery, and no further.
async fn read_answer(from: &mut (impl AsyncRead + Unpin), into: &mut BytesMut) -> io::Result<()> {
    loop {
        let mut header = [0; frame::HEADER];
        from.read_exact(&mut header).await?;
        let length = frame::body_len(&header).map_err(io::Error::other)?;
        if into.len() + length > limits::PREFETCH_BYTES_MAX {
            return Err(io::Error::other("the writer's answer is too long"));
        }
        let mut body = vec![0; length];
        from.read_exact(&mut body).await?;
        into.extend_from_slice(&header);
        into.extend_from_slice(&body);
        if header[0] == READY_FOR_QUERY {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STARTUP: &[u8] = b"\0\0\0\x10\0\x03\0\0user\0q\0\0";

    fn answer(mark: u8) -> Vec<u8> {
        [b"C\0\0\0\x05", &[mark][..], b"Z\0\0\0\x05I"].concat()
    }

    #[tokio::test]
    async fn the_login_and_both_questions_take_one_round_trip() {
        let (mut client, mut walreceiver) = tokio::io::duplex(1024);
        let (mut tunnel, mut writer) = tokio::io::duplex(1024);
        walreceiver.write_all(&STARTUP[5..]).await.unwrap();
        let (identify, history) = (query("IDENTIFY_SYSTEM"), query("TIMELINE_HISTORY 12"));
        let serve = async {
            let expected = [STARTUP, &identify, &history].concat();
            let mut request = vec![0; expected.len()];
            writer.read_exact(&mut request).await.unwrap();
            assert_eq!(request, expected);
            writer.write_all(&[1, 2, 3].map(answer).concat()).await.unwrap();
        };
        let log_in = Prefetched::log_in(&mut client, &STARTUP[..5], &mut tunnel, TimelineId(12));
        let mut prefetched = tokio::join!(log_in, serve).0.unwrap();
        drop(client);
        let mut seen = Vec::new();
        walreceiver.read_to_end(&mut seen).await.unwrap();
        assert_eq!(seen, answer(1));
        assert_eq!(prefetched.answer(&identify).unwrap(), answer(2));
        assert_eq!(prefetched.answer(&identify), None, "it waits for a later position");
        assert_eq!(prefetched.answer(&history).unwrap(), answer(3));
        assert_eq!(prefetched.answer(&query("TIMELINE_HISTORY 11")), None);
    }
}
