//! Commits that stop waiting for copies, in sessions that get no warnings.
//!
//! When somebody cancels a commit's wait for copies, PostgreSQL keeps the commit and sends a
//! warning. Nothing else distinguishes its answer from that of a commit which enough copies hold.
//! With `client_min_messages = error` there is no warning. So answers that may acknowledge a write
//! wait here until copies hold all WAL of the writer.

use std::rc::Rc;

use quorate_wire::backend::{ERROR, READY, Status};
use quorate_wire::frame::{HEADER, body_len};
use quorate_wire::sql::{Script, Verb};

use crate::listener::worker::Worker;
use crate::nodes::remote;
use crate::pool::server::{Part, Server};
use crate::relay::pending_answers::ROLLED_BACK;
use crate::relay::transaction::Relay;
use crate::transaction::statements::contains;

/// The setting.
pub(crate) const NAME: &[u8] = b"client_min_messages";

/// A relay's state for detecting cancelled commit waits in a session that gets no warnings.
pub(crate) struct Unheard {
    /// The session gets no warnings.
    pub(crate) hides: bool,
    /// Enough copies hold everything that the stashed answer may acknowledge.
    pub(crate) settled: bool,
}

impl Unheard {
    pub(crate) fn of(server: &Server) -> Self {
        Self { hides: server.hides_warnings(), settled: false }
    }
}

impl Relay<'_> {
    /// Whether this answer may acknowledge a commit that no copy has.
    #[inline]
    pub(crate) fn is_unheard(&mut self, answer: &[u8]) -> bool {
        self.unheard.hides
            && self.may_acknowledge()
            && acknowledges(answer, self.server.exchange.undone)
            && !std::mem::take(&mut self.unheard.settled)
    }

    fn may_acknowledge(&self) -> bool {
        let transaction = &self.client.transaction;
        let goes_on = self.server.exchange.status == Status::InTransaction
            && transaction.progress().ending().is_none();
        transaction.may_change_data() && !goes_on && matches!(self.server.part, Part::Writer(_))
    }
}

/// Whether an answer, as far as it is there, reports more than a failure or a rollback. `undone`:
/// the messages before it reported one.
fn acknowledges(mut answer: &[u8], mut undone: bool) -> bool {
    while let Some(header) = answer.first_chunk::<HEADER>() {
        let message = body_len(header).ok().and_then(|len| answer.split_at_checked(HEADER + len));
        let Some((message, behind)) = message else { return true };
        match header[0] {
            ERROR => undone = true,
            b'C' if &message[HEADER..] == ROLLED_BACK => undone = true,
            b'C' => return true,
            READY if !std::mem::take(&mut undone) => return true,
            _ => {}
        }
        answer = behind;
    }
    !answer.is_empty()
}

/// Whether this value of the setting hides warnings.
pub(crate) fn hides(value: &[u8]) -> bool {
    value.eq_ignore_ascii_case(b"error")
}

/// Whether a text may hide warnings, at least for its transaction. `by_itself`: the connection
/// began without warnings, so that a RESET hides them.
pub(crate) fn may_hide(script: &Script, sql: &[u8], by_itself: bool) -> bool {
    let sets = matches!(script.first, Verb::Set(_) | Verb::Reset(_) | Verb::Do)
        || script.statements > 1
        || script.configures;
    let says = || contains(sql, NAME) && (script.configures || contains(sql, b"error"));
    sets && (by_itself || says())
}

/// Waits until copies hold what this writer has written by now; false when its term is over before.
pub(crate) async fn settled(worker: &Rc<Worker>, server: &Server) -> bool {
    let Part::Writer(term) = server.part else { return true };
    if server.here {
        return worker.world.settled().await;
    }
    let asked = async {
        let Ok(stream) = worker.world.dial(server.node).await else { return false };
        remote::settled(stream, term).await.unwrap_or(false)
    };
    // Only a newer term ends the wait. During a switchover the view has no writer, but the last
    // commits are still answered.
    let over = async {
        let mut changes = worker.world.changes();
        while worker.world.view().term <= term {
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    };
    tokio::select! {
        settled = asked => settled,
        () = over => false,
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use quorate_wire::frame::put;

    use super::*;

    #[test]
    fn failures_and_rollbacks_acknowledge_nothing() {
        let says = |messages: &[(u8, &[u8])]| {
            let mut out = BytesMut::new();
            for (tag, body) in messages {
                put(&mut out, *tag, |out| out.extend_from_slice(body));
            }
            out
        };
        let (error, ready) = ((b'E', &b"SERROR\0\0"[..]), (b'Z', &b"I"[..]));
        let (rolled_back, done) = ((b'C', &b"ROLLBACK\0"[..]), (b'C', &b"INSERT 0 1\0"[..]));
        for (answer, undone) in [
            (&[error, ready][..], false),
            (&[rolled_back, ready], false),
            (&[(b'1', b""), (b'2', b""), error], false),
            (&[ready], true),
        ] {
            assert!(!acknowledges(&says(answer), undone), "{answer:?}");
        }
        for answer in
            [&[done, ready][..], &[ready], &[error, ready, done], &[rolled_back, ready, ready]]
        {
            assert!(acknowledges(&says(answer), false), "{answer:?}");
        }
        let whole = says(&[error, ready]);
        assert!(acknowledges(&whole[..whole.len() - 1], false));
    }
}
