//! The message with which the writer's node reports a new end of its journal of changed definitions. It
//! precedes the position of a ReadyForQuery, and has the same tag, so older gateways drop it.

use bytes::{BufMut, BytesMut};
use quorate_core::Lsn;
use quorate_wire::frame::put;

use super::whole::{POSITION_LEN, READY_LEN};
use super::{Exchange, POSITION};

pub(crate) fn put_journal_end(out: &mut BytesMut, end: Option<Lsn>) {
    put(out, POSITION, |out| out.put_u64(end.unwrap_or_default().0));
}

/// Whether these bytes of a server may end with such a report and its ReadyForQuery.
pub(crate) fn has_journal_end(answer: &[u8]) -> bool {
    let before_body = answer.len().saturating_sub(size_of::<u64>() + POSITION_LEN + READY_LEN);
    answer[..before_body].ends_with(&[POSITION, 0, 0, 0, 12])
}

impl Exchange {
    /// Takes the body of any message with that tag.
    pub(crate) fn take_position(&mut self, body: &[u8]) {
        match body.try_into().map(u64::from_be_bytes) {
            Ok(end) => self.journal_end = (end > 0).then_some(Lsn(end)),
            Err(_) => self.position = crate::world::Token::parse(body),
        }
    }
}
