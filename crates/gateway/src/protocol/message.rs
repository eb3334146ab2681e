//! A client's next message. The gateway acts on the beginning of a long one.

use quorate_wire::Error;
use quorate_wire::frame::{HEADER, body_len};

use crate::limits;

/// A message of a client, as much of it as is there.
#[derive(Clone, Copy)]
pub(crate) struct Message<'a> {
    pub(crate) tag: u8,
    /// Length of the whole body.
    pub(crate) len: usize,
    /// The body as far as it is there.
    pub(crate) body: &'a [u8],
    /// The client's bytes after it.
    pub(crate) behind: &'a [u8],
}

impl<'a> Message<'a> {
    /// The first message in these bytes. `None` until enough of it has arrived.
    #[inline]
    pub(crate) fn first(input: &'a [u8]) -> Result<Option<Self>, Error> {
        let Some((header, rest)) = input.split_first_chunk::<HEADER>() else { return Ok(None) };
        let (tag, len) = (header[0], body_len(header)?);
        if rest.len() < len && rest.len() < needed(tag, len) {
            return Ok(None);
        }
        let (body, behind) = rest.split_at(len.min(rest.len()));
        Ok(Some(Self { tag, len, body, behind }))
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.body.len() == self.len
    }

    /// The text of a simple query.
    pub(crate) fn text(&self) -> &'a [u8] {
        self.body.strip_suffix(b"\0").unwrap_or(self.body)
    }

    /// Estimates a number for the whole message from the number in the part that is there.
    pub(crate) fn extrapolate(&self, seen: u32) -> u32 {
        if self.is_whole() {
            return seen;
        }
        let times = self.len.div_ceil(self.body.len().max(1));
        seen.saturating_mul(u32::try_from(times).unwrap_or(u32::MAX))
    }
}

/// How much of an incomplete message must be there before anything is done with it.
fn needed(tag: u8, len: usize) -> usize {
    match tag {
        b'Q' => limits::QUERY_SEEN,
        b'P' if len <= limits::PARSE_MAX => len,
        b'P' | b'B' | b'D' | b'E' | b'C' | b'H' | b'S' | b'X' | b'c' => limits::NAMES_SEEN,
        _ => 0,
    }
}
