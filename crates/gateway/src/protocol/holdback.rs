//! Holds the beginning of an answer back, so that its request can still be repeated on another server.
//!
//! ```text
//!   Beginning ── the answer has begun, or is large ─────────────▶ Nothing
//!   All ── an error for the client ─▶ AllWithError ── confirmed ─▶ Nothing
//!   Unanswered ── the server's first byte for the client ───────▶ Nothing
//!   UntilCommit ── too large ─▶ Rows ─▶ Tag ── ReadyForQuery ───▶ Nothing
//! ```
//!
//! Each state can also be released, and most can be taken back. Once the client has got a byte, no
//! server may repeat the request.

use bytes::BytesMut;

use crate::limits;
use crate::protocol::exchange::{Exchange, Kind};

/// How much of an answer is held back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Holds {
    #[default]
    Nothing,
    /// All until it has surely begun, or has more than so many bytes.
    Beginning(usize),
    /// All of it, for a fresh read. An error stops the relay first.
    All,
    /// The same after such an error, which the client is to get.
    AllWithError,
    /// Only the gateway's own answers. The request is copied as it is sent, and only the loss of the
    /// server repeats it.
    Unanswered,
    /// All of a write's answer, which the server sends ahead of the commit.
    UntilCommit,
    /// Nothing yet of such an answer, because it is too large.
    Rows,
    /// Its end, which the client could take for the commit.
    Tag,
}

/// A request that may be repeated, and its answer so far.
#[derive(Debug, Default)]
pub(crate) struct Holdback {
    holds: Holds,
    request: BytesMut,
    answer: BytesMut,
}

impl Holdback {
    /// Begins an attempt. `request` is a copy of the client's messages, unless nothing is held.
    #[inline]
    pub(crate) fn begin(&mut self, holds: Holds, request: BytesMut) {
        self.holds = holds;
        self.request = request;
    }

    pub(crate) fn holds(&self) -> Holds {
        self.holds
    }

    /// Whether the request can still be repeated, also after an error.
    pub(crate) fn is_active(&self) -> bool {
        !matches!(self.holds, Holds::Nothing | Holds::Unanswered | Holds::Rows | Holds::Tag)
    }

    /// Whether the client's next group must wait for this answer.
    pub(crate) fn is_exclusive(&self) -> bool {
        !matches!(self.holds, Holds::Nothing | Holds::Unanswered)
    }

    /// Whether held bytes are free to leave.
    pub(crate) fn has_released(&self) -> bool {
        self.holds == Holds::Nothing && !self.answer.is_empty()
    }

    /// Adds a message to an [`Holds::Unanswered`] request. False if that would be too long.
    pub(crate) fn copy(&mut self, message: &[u8]) -> bool {
        let fits = self.request.len() + message.len() <= limits::REPLAY_MAX;
        if fits {
            self.request.extend_from_slice(message);
        }
        fits
    }

    pub(crate) fn request_len(&self) -> usize {
        self.request.len()
    }

    pub(crate) fn hold_until_commit(&mut self) {
        self.holds = Holds::UntilCommit;
    }

    /// Lets the rows of a write pass if they are too many, after what the exchange has just read.
    #[inline]
    pub(crate) fn limit(&mut self, exchange: &Exchange) {
        let runs = || exchange.owed().any(|kind| kind == Kind::Execute);
        self.holds = match self.holds {
            Holds::UntilCommit if self.answer.len() > limits::HELD_MAX && runs() => Holds::Rows,
            Holds::Rows if !runs() => Holds::Tag,
            holds => holds,
        };
    }

    /// Whether a write's command tag is held until the ReadyForQuery that follows its commit.
    pub(crate) fn awaits_commit(&self) -> bool {
        matches!(self.holds, Holds::UntilCommit | Holds::Rows | Holds::Tag)
    }

    /// Whether the server's bytes may go to the client as they come.
    pub(crate) fn is_transparent(&self) -> bool {
        self.holds == Holds::Nothing && self.answer.is_empty()
    }

    /// Whether an error must be judged before it becomes a part of the answer.
    pub(crate) fn stops_at_error(&self) -> bool {
        matches!(self.holds, Holds::Beginning(_) | Holds::All | Holds::UntilCommit)
    }

    /// Whether an answer that must be held to its end is too large for that.
    pub(crate) fn is_oversized(&self) -> bool {
        matches!(self.holds, Holds::All | Holds::AllWithError)
            && self.answer.len() > limits::FRESH_ANSWER_MAX
    }

    /// Whether the answer must be released, after what the exchange has just read.
    #[inline]
    pub(crate) fn is_due(&self, exchange: &Exchange) -> bool {
        let seen = &exchange.seen;
        match self.holds {
            Holds::Beginning(most) => {
                seen.ready || seen.answered && !exchange.to_the_end || self.answer.len() > most
            }
            // Only the notices of deferred triggers make it that long, and PostgreSQL sends the tag
            // with those, too.
            Holds::UntilCommit | Holds::Rows | Holds::Tag => {
                seen.ready || seen.error.is_some() || self.answer.len() > 2 * limits::HELD_MAX
            }
            Holds::Nothing | Holds::Unanswered | Holds::All | Holds::AllWithError => false,
        }
    }

    /// Holds these bytes, or passes them to `send` behind those that were held.
    #[inline]
    pub(crate) fn pass<E>(
        &mut self,
        bytes: &[u8],
        mut send: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        if !matches!(self.holds, Holds::Nothing | Holds::Rows) {
            self.answer.extend_from_slice(bytes);
            return Ok(());
        }
        if !self.answer.is_empty() {
            let mut held = self.take_answer();
            // One write for both where that is cheap.
            if held.len() + bytes.len() <= limits::CHUNK {
                held.extend_from_slice(bytes);
                return send(&held);
            }
            send(&held)?;
        }
        send(bytes)
    }

    /// Lets an error become a part of an answer that is held to its end.
    pub(crate) fn accept_error(&mut self) {
        self.holds = Holds::AllWithError;
    }

    /// Lets the answer leave with the next bytes. Returns the copy of the request.
    pub(crate) fn release(&mut self) -> BytesMut {
        self.holds = Holds::Nothing;
        std::mem::take(&mut self.request)
    }

    /// Drops the answer, and puts the request back before the client's `unread` bytes. The relay has
    /// `consumed` so many bytes of it.
    pub(crate) fn take_back(&mut self, consumed: usize, unread: &mut BytesMut) {
        self.answer.clear();
        let mut again = self.release();
        // The part that was not passed on is still unread.
        let twice = again.len().saturating_sub(consumed).min(unread.len());
        again.extend_from_slice(&unread[twice..]);
        *unread = again;
    }

    pub(crate) fn answer_mut(&mut self) -> &mut [u8] {
        &mut self.answer
    }

    pub(crate) fn take_answer(&mut self) -> BytesMut {
        std::mem::take(&mut self.answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::exchange::Kind;

    fn holding(holds: Holds) -> Holdback {
        let mut holdback = Holdback::default();
        holdback.begin(holds, "request".into());
        holdback
    }

    fn writes(holdback: &mut Holdback, text: &str) -> Vec<String> {
        let mut writes = Vec::new();
        let send = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map(|it| writes.push(it));
        holdback.pass(text.as_bytes(), send).unwrap();
        writes
    }

    #[test]
    fn held_bytes_leave_first_and_once() {
        let long = "x".repeat(limits::CHUNK);
        for (next, expected) in [("b", vec!["ab"]), (&long, vec!["a", &long])] {
            let mut holdback = holding(Holds::All);
            assert!(writes(&mut holdback, "a").is_empty());
            holdback.release();
            assert!(!holdback.is_transparent());
            assert_eq!(writes(&mut holdback, next), expected);
            assert!(holdback.is_transparent());
        }
    }

    #[test]
    fn only_a_beginning_is_released_by_the_answer() {
        // What is held, whether rows may be held too, the answer so far, and whether it is due.
        let cases: [(_, _, &[&str], _); 6] = [
            (Holds::Beginning(4), false, &["T"], false),
            (Holds::Beginning(3), false, &["T"], true),
            (Holds::Beginning(4), false, &["T", "D"], true),
            (Holds::Beginning(4), true, &["T", "D"], false),
            (Holds::Beginning(4), true, &["T", "D", "ZI"], true),
            (Holds::All, true, &["T", "D", "ZI"], false),
        ];
        for (holds, to_the_end, answer, is_due) in cases {
            let (mut holdback, mut exchange) = (holding(holds), Exchange::default());
            writes(&mut holdback, "held");
            exchange.to_the_end = to_the_end;
            exchange.send_all(&[Kind::Query]);
            exchange.receive(answer);
            assert_eq!(holdback.is_due(&exchange), is_due, "{holds:?} {answer:?}");
        }
    }

    #[test]
    fn a_request_is_taken_back_once_however_much_was_sent() {
        for consumed in 0..="request".len() {
            let mut holdback = holding(Holds::All);
            writes(&mut holdback, "rows");
            let mut unread = BytesMut::from(&"request, next"[consumed..]);
            holdback.take_back(consumed, &mut unread);
            assert_eq!(unread, "request, next");
            assert!(holdback.is_transparent());
        }
    }
}
