//! Recognizes complete answers that contain only rows, as most do.

use quorate_wire::backend::{DATA_ROW, READY, Status};
use quorate_wire::frame::{HEADER, body_len};

use super::{Exchange, Kind, POSITION};
use crate::protocol::command_tag;
use crate::world::Token;

impl Exchange {
    /// Records such an answer, if it is the only one owed and the client sent a simple query. The
    /// client then gets the bytes unchanged.
    pub(crate) fn takes_whole(&mut self, input: &[u8]) -> bool {
        let asked = |e: &super::Expect| e.kind == Kind::Query && !e.ours;
        let alone =
            self.left == 0 && self.cap.is_none() && self.back.is_empty() && self.expect.len() == 1;
        if !alone || !self.expect.front().is_some_and(asked) {
            return false;
        }
        let Some(Whole { status, position: None, changed_rows }) = whole(input) else {
            return false;
        };
        self.expect.pop_front();
        self.status = status;
        self.changed_rows = self.changed_rows.saturating_add(changed_rows);
        self.pipeline = self.pipeline.after_query(status);
        (self.copying, self.copies, self.undone) = (false, false, false);
        (self.seen.ready, self.seen.answered) = (true, true);
        true
    }
}

/// The end of such an answer.
pub(crate) struct Whole {
    pub(crate) status: Status,
    /// What another node has added before the ReadyForQuery.
    pub(crate) position: Option<Token>,
    changed_rows: u64,
}

/// Bytes of a ReadyForQuery, and of a position.
pub(super) const READY_LEN: usize = HEADER + 1;
pub(super) const POSITION_LEN: usize = HEADER + 16;

impl Whole {
    /// Turns the answer into the client's.
    pub(crate) fn without_position<'a>(&self, answer: &'a mut [u8]) -> &'a [u8] {
        if self.position.is_none() {
            return answer;
        }
        let ready = answer.len() - READY_LEN;
        answer.copy_within(ready.., ready - POSITION_LEN);
        &answer[..answer.len() - POSITION_LEN]
    }
}

/// `None` unless `answer` is a whole one.
#[inline(always)]
pub(crate) fn whole(answer: &[u8]) -> Option<Whole> {
    let (mut rest, mut position, mut changed_rows) = (answer, None, 0u64);
    loop {
        let header = rest.first_chunk::<HEADER>()?;
        let (message, behind) = rest.split_at_checked(HEADER + body_len(header).ok()?)?;
        let body = &message[HEADER..];
        match header[0] {
            // ParseComplete, BindComplete, RowDescription, NoData and rows.
            b'1' | b'2' | b'T' | b'n' | DATA_ROW => rest = behind,
            // CommandComplete. The effects of `DISCARD` and `DEALLOCATE` must be recorded, so they
            // do not match.
            b'C' if body.first() != Some(&b'D') => {
                changed_rows = changed_rows.saturating_add(command_tag::changed_rows(body));
                rest = behind;
            }
            POSITION if behind.len() == READY_LEN && behind[0] == READY => {
                (rest, position) = (behind, Some(Token::parse(body)?));
            }
            READY if behind.is_empty() => {
                return Some(Whole { status: Status::parse(body).ok()?, position, changed_rows });
            }
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use quorate_wire::frame::put;

    use super::*;

    fn status(answer: &[u8]) -> Option<Status> {
        whole(answer).map(|whole| whole.status)
    }

    fn answer(messages: &[(u8, &[u8])]) -> BytesMut {
        let mut out = BytesMut::new();
        for (tag, body) in messages {
            put(&mut out, *tag, |out| out.extend_from_slice(body));
        }
        out
    }

    #[test]
    fn its_changed_rows_count_for_pacing() {
        let mut exchange = Exchange::default();
        exchange.send_all(&[Kind::Query]);
        assert!(exchange.takes_whole(&answer(&[(b'C', b"INSERT 0 500\0"), (READY, b"I")])));
        assert_eq!(exchange.changed_rows, 500);
    }

    #[test]
    fn recognizes_only_complete_answers_without_other_messages() {
        let (row, done) = ((b'D', &b"\0\x01\0\0\0\x011"[..]), (b'C', &b"SELECT 1\0"[..]));
        let description = (b'T', &b"\0\0"[..]);
        let all = answer(&[description, row, row, done, (b'Z', b"I")]);
        assert_eq!(status(&all), Some(Status::Idle));
        for n in 0..all.len() {
            assert_eq!(status(&all[..n]), None, "only {n} bytes");
        }
        let more = answer(&[description, done, (b'Z', b"I"), (b'S', b"TimeZone\0UTC\0")]);
        assert_eq!(status(&more), None);
        for other in [
            (b'N', &b"SNOTICE\0\0"[..]),
            (b'E', b"SERROR\0\0"),
            (b'S', b"TimeZone\0UTC\0"),
            (b'A', b"\0\0\0\x01x\0\0"),
            (b'G', b"\0\0\0"),
            (b'I', b""),
            (b'C', b"DISCARD ALL\0"),
            (b'C', b"DEALLOCATE ALL\0"),
        ] {
            let all = answer(&[description, other, done, (b'Z', b"I")]);
            assert_eq!(status(&all), None, "{other:?}");
        }
        let open = answer(&[description, done, (b'Z', b"T")]);
        assert_eq!(status(&open), Some(Status::InTransaction));
    }
}
