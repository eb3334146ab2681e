//! The first bytes that a server sends on every stream: a status, then a body with its length.
//!
//! In TLS 1.3, the handshake ends for the client before the server has checked the client's
//! certificate. From the greeting, `dial` learns whether the server accepts it, and why not.
//!
//! Releases without marks ignore the body of an acceptance, and read any other status as a refusal.

use quorate_core::disk::Mark;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::{Sighting, limits, mark_bytes};

const ACCEPTED: u8 = 0;
const REFUSED: u8 = 1;
const WAIT: u8 = 2;
const BEHIND: u8 = 3;
const HEADER: usize = 3;

/// The longest greeting, in bytes.
pub(crate) const BYTES_MAX: usize = HEADER + limits::REFUSAL_BYTES_MAX;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Greeting {
    /// With the mark of the server's disk.
    Accepted(Option<Mark>),
    Refused(String),
    /// A refusal that ends within seconds, if the node's former process is gone.
    Wait(String),
    /// The server has seen a disk ahead of the caller's. Only callers with a mark get this.
    Behind {
        server: Mark,
        seen: Sighting,
    },
}

impl Greeting {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let text = |reason| cut(reason, limits::REFUSAL_BYTES_MAX).as_bytes();
        let mut body = Vec::new();
        let status = match self {
            Greeting::Accepted(mark) => {
                mark.iter().for_each(|mark| mark_bytes::write(mark, &mut body));
                ACCEPTED
            }
            Greeting::Refused(reason) => {
                body.extend(text(reason));
                REFUSED
            }
            Greeting::Wait(reason) => {
                body.extend(text(reason));
                WAIT
            }
            Greeting::Behind { server, seen } => {
                mark_bytes::write(server, &mut body);
                mark_bytes::write(&seen.mark, &mut body);
                body.extend(seen.at.to_string().bytes());
                BEHIND
            }
        };
        [&[status][..], &(body.len() as u16).to_be_bytes(), &body].concat()
    }

    /// The greeting at the start of `bytes` and its length, or nothing yet.
    pub(crate) fn decode(bytes: &[u8]) -> Option<(Greeting, usize)> {
        let (&[status, hi, lo], rest) = bytes.split_first_chunk::<HEADER>()?;
        let length = usize::from(u16::from_be_bytes([hi, lo])).min(limits::REFUSAL_BYTES_MAX);
        let mut body = rest.get(..length)?;
        let greeting = match status {
            ACCEPTED => Greeting::Accepted(mark_bytes::read(&mut body)),
            WAIT => Greeting::Wait(printable(body)),
            BEHIND => behind(body).unwrap_or_else(|| Greeting::Refused(printable(body))),
            _ => Greeting::Refused(printable(body)),
        };
        Some((greeting, HEADER + length))
    }

    pub(crate) async fn read<S: AsyncRead + Unpin>(stream: &mut S) -> std::io::Result<Greeting> {
        let mut bytes = [0; BYTES_MAX];
        let mut have = 0;
        loop {
            // Byte by byte to the length: what follows an acceptance belongs to the stream's user.
            let want = match bytes[..have].split_first_chunk::<HEADER>() {
                None => HEADER,
                Some((&[_, hi, lo], _)) => HEADER + usize::from(u16::from_be_bytes([hi, lo])),
            };
            let want = want.min(BYTES_MAX);
            if have == want
                && let Some((greeting, _)) = Greeting::decode(&bytes[..have])
            {
                return Ok(greeting);
            }
            stream.read_exact(&mut bytes[have..want]).await?;
            have = want;
        }
    }
}

fn behind(mut body: &[u8]) -> Option<Greeting> {
    let (server, mark) = (mark_bytes::read(&mut body)?, mark_bytes::read(&mut body)?);
    let at = std::str::from_utf8(body).ok()?.parse().ok()?;
    Some(Greeting::Behind { server, seen: Sighting { mark, at } })
}

/// The longest beginning of at most `max` bytes that does not split a character.
pub(crate) fn cut(text: &str, max: usize) -> &str {
    let end = (0..=max.min(text.len())).rev().find(|&at| text.is_char_boundary(at));
    &text[..end.unwrap_or(0)]
}

/// Makes the text of another host safe for log files and terminals.
fn printable(reason: &[u8]) -> String {
    let text = String::from_utf8_lossy(reason);
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn greetings_read_back_and_leave_the_rest() {
        let mark = (1..100).fold(Mark::default(), |mark, id| mark.next_run(id, 1));
        let seen = Sighting { mark: mark.brief(), at: [0xffff; 8].into() };
        for greeting in [
            Greeting::Accepted(None),
            Greeting::Accepted(Some(mark.clone())),
            Greeting::Refused("n3 is not welcome".into()),
            Greeting::Wait("n3 still runs".into()),
            Greeting::Behind { server: mark, seen },
        ] {
            let mut bytes = greeting.encode();
            let length = bytes.len();
            for cut in 0..length {
                assert_eq!(Greeting::decode(&bytes[..cut]), None);
            }
            bytes.extend_from_slice(b"rest");
            let (read, used) = Greeting::decode(&bytes).unwrap();
            assert_eq!((&read, used), (&greeting, length));
            let mut stream = &bytes[..];
            assert_eq!(Greeting::read(&mut stream).await.unwrap(), greeting);
            assert_eq!(stream, b"rest");
        }
    }

    #[tokio::test]
    async fn reasons_are_bounded_and_printable() {
        let long = Greeting::Refused("ä".repeat(limits::REFUSAL_BYTES_MAX)).encode();
        assert!(long.len() <= BYTES_MAX && Greeting::decode(&long).is_some());
        let (greeting, _) = Greeting::decode(b"\x01\x00\x03a\x1b\n").unwrap();
        assert_eq!(greeting, Greeting::Refused("a  ".into()));
        let mut lying = vec![REFUSED, 0xff, 0xff];
        lying.resize(BYTES_MAX, b'x');
        assert!(matches!(Greeting::read(&mut &lying[..]).await.unwrap(), Greeting::Refused(_)));
    }
}
