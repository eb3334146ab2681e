//! Runs the gateway's own statements among a client's messages, and leaves the protocol's state as it
//! was. No other code sends an Execute of its own there.
//!
//! | the client has open | an Execute                                  | a Sync            |
//! |---------------------|---------------------------------------------|-------------------|
//! | a block             | is harmless                                 | is harmless       |
//! | an implicit one     | is harmless                                 | would commit it   |
//! | no transaction      | opens one, in which PostgreSQL 18 answers   | ends that again   |
//! |                     | simple queries without committing them      |                   |
//!
//! `pg_stat_activity` shows a session's last statement, and operators look there for what a blocker
//! ran. So each statement here precedes one of the client. Where none may follow, the gateway sends a
//! FunctionCall message, which leaves that text alone.

use bytes::{BufMut, BytesMut};
use quorate_wire::frame::{put, put_cstr};

use crate::pool::server::Server;
use crate::protocol::exchange::{Exchange, Kind, Undo};
use crate::protocol::flow::{Flow, Wait};

/// What follows a statement of the gateway. Except before `Execute`, `Error` and `Sync`, no
/// unanswered request may begin or end a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Before {
    /// The client's Execute, which would open a transaction anyway.
    Execute,
    /// A request that fails, and so ends an implicit transaction.
    Error,
    /// A simple query.
    Query,
    /// Other messages of the extended protocol.
    Messages,
    /// A statement that may commit. The server must send this answer first.
    Commit,
    /// The Sync that commits the client's Execute. The server must send both answers first.
    Sync,
}

impl Server {
    /// Runs a prepared statement of the gateway after everything sent so far. Returns whether the client's next message
    /// must wait for the answer.
    pub(crate) fn run_own(&mut self, name: &[u8], before: Before, flow: &mut Flow) -> bool {
        run(&mut self.exchange, &mut self.end.out, flow, name, before)
    }

    /// Calls a function without arguments, within a block and between two groups. Its result counts
    /// as a row of text. The client's next message waits for it.
    pub(crate) fn call_own(&mut self, oid: u32, flow: &mut Flow) {
        self.exchange.sent(Kind::Query, true, Undo::Nothing);
        put(&mut self.end.out, b'F', |out| {
            out.put_u32(oid);
            out.put_slice(&[0; 6]);
        });
        flow.begin(Wait::Barrier);
    }

    /// Without a Sync, the server may keep outstanding answers until a Flush asks for them.
    #[cold]
    pub(crate) fn flush(&mut self) {
        if self.exchange.lacks_sync() {
            put(&mut self.end.out, b'H', |_| {});
        }
    }
}

fn run(
    exchange: &mut Exchange,
    out: &mut BytesMut,
    flow: &mut Flow,
    name: &[u8],
    before: Before,
) -> bool {
    let syncs = match before {
        Before::Execute | Before::Error | Before::Sync => false,
        _ if exchange.is_implicit() => false,
        #[cfg(feature = "sabotage")]
        _ if crate::sabotage::is("own-statements") => false,
        Before::Query | Before::Messages | Before::Commit => !exchange.is_in_block(),
    };
    // A simple query or a commit destroys the unnamed portal. Otherwise, it may be the client's.
    let portal = if matches!(before, Before::Query | Before::Sync) { b"" } else { name };
    execute(exchange, out, name, portal);
    if syncs {
        exchange.sent(Kind::Sync, true, Undo::Nothing);
        put(out, b'S', |_| {});
        // If the statement fails, the client gets the error for its next message.
        flow.begin(Wait::Barrier);
    } else if matches!(before, Before::Commit | Before::Sync) {
        put(out, b'H', |_| {});
    }
    syncs
}

fn execute(exchange: &mut Exchange, out: &mut BytesMut, name: &[u8], portal: &[u8]) {
    exchange.sent(Kind::Bind, true, Undo::Nothing);
    put(out, b'B', |out| {
        put_cstr(out, portal);
        put_cstr(out, name);
        out.put_slice(&[0; 6]);
    });
    exchange.sent(Kind::Execute, true, Undo::Nothing);
    put(out, b'E', |out| {
        put_cstr(out, portal);
        out.put_u32(0);
    });
    if !portal.is_empty() {
        exchange.sent(Kind::Close, true, Undo::Nothing);
        put(out, b'C', |out| {
            out.put_u8(b'P');
            put_cstr(out, portal);
        });
    }
}

#[cfg(test)]
mod tests {
    use quorate_wire::frame;

    use super::*;
    use crate::protocol::flow::Pipelining;

    /// The tags of the messages for a statement, after the client's requests had these answers.
    fn sent(requests: &[Kind], answers: &[&str], before: Before) -> String {
        let (mut exchange, mut out) = (Exchange::default(), BytesMut::new());
        let mut flow = Flow::new(Pipelining::Allowed);
        exchange.send_all(requests);
        exchange.receive(answers);
        let waits = run(&mut exchange, &mut out, &mut flow, b"own", before);
        let messages = std::iter::from_fn(|| frame::take(&mut out, 100).unwrap());
        let tags: String = messages.map(|message| char::from(message.tag)).collect();
        assert_eq!([waits, flow.waits_for(Wait::Barrier)], [tags.ends_with('S'); 2]);
        tags
    }

    #[test]
    fn a_statement_neither_opens_nor_commits_a_transaction() {
        // Without a transaction, in a block, and in an implicit transaction.
        for (before, idle, block, implicit) in [
            (Before::Execute, "BEC", "BEC", "BEC"),
            (Before::Error, "BEC", "BEC", "BEC"),
            (Before::Query, "BES", "BE", "BE"),
            (Before::Messages, "BECS", "BEC", "BEC"),
            (Before::Commit, "BECS", "BECH", "BECH"),
        ] {
            assert_eq!(sent(&[], &[], before), idle);
            assert_eq!(sent(&[Kind::Query], &["CBEGIN\0", "ZT"], before), block);
            assert_eq!(sent(&[Kind::Execute], &["CINSERT 0 1\0"], before), implicit);
        }
    }
}
