//! Runs the gateway's own statements among a client's messages, and leaves the protocol's state as it
//! was. No other code sends an Execute of its own.
//!
//! | the client has open | an Execute                                  | a Sync            |
//! |---------------------|---------------------------------------------|-------------------|
//! | a block             | is harmless                                 | is harmless       |
//! | an implicit one     | is harmless                                 | would commit it   |
//! | no transaction      | opens one, in which PostgreSQL 18 answers   | ends that again   |
//! |                     | simple queries without committing them      |                   |

use bytes::BufMut;
use quorate_wire::frame::{put, put_cstr};

use crate::pool::server::Server;
use crate::protocol::exchange::{Kind, Undo};
use crate::relay::Relay;

/// What follows a statement of the gateway. Except before `Execute` and `Error`, no unanswered
/// request may begin or end a transaction.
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
    /// Nothing, until this is answered.
    Pause,
}

impl Relay<'_> {
    /// Prepares a statement of the gateway.
    pub(crate) fn prepare_own(&mut self, name: &[u8], text: &[u8]) {
        let Server { exchange, end, .. } = &mut *self.server;
        // The server may have it from an earlier transaction.
        exchange.sent(Kind::Close, true, Undo::Nothing);
        Server::put_close(&mut end.out, name);
        exchange.sent(Kind::Parse, true, Undo::Nothing);
        put(&mut end.out, b'P', |out| {
            put_cstr(out, name);
            put_cstr(out, text);
            out.put_u16(0);
        });
    }

    /// Runs such a statement after everything sent so far. Returns whether the client's next message
    /// must wait for the answer.
    pub(crate) fn run_own(&mut self, name: &[u8], before: Before) -> bool {
        let exchange = &self.server.exchange;
        let syncs = match before {
            Before::Execute | Before::Error => false,
            _ if exchange.is_implicit() => false,
            Before::Pause => true,
            #[cfg(feature = "sabotage")]
            _ if crate::sabotage::is("own-statements") => false,
            Before::Query | Before::Messages | Before::Commit => !exchange.is_in_block(),
        };
        // A simple query destroys the unnamed portal. Otherwise, that portal may be the client's.
        let portal = if before == Before::Query { b"" } else { name };
        execute(self.server, name, portal);
        let Server { exchange, end, .. } = &mut *self.server;
        if syncs {
            exchange.sent(Kind::Sync, true, Undo::Nothing);
            put(&mut end.out, b'S', |_| {});
            // If the statement fails, the client gets the error for its next message.
            self.barrier = true;
        } else if matches!(before, Before::Commit | Before::Pause) {
            put(&mut end.out, b'H', |_| {});
        }
        syncs
    }
}

fn execute(Server { exchange, end, .. }: &mut Server, name: &[u8], portal: &[u8]) {
    exchange.sent(Kind::Bind, true, Undo::Nothing);
    put(&mut end.out, b'B', |out| {
        put_cstr(out, portal);
        put_cstr(out, name);
        out.put_slice(&[0; 6]);
    });
    exchange.sent(Kind::Execute, true, Undo::Nothing);
    put(&mut end.out, b'E', |out| {
        put_cstr(out, portal);
        out.put_u32(0);
    });
    if !portal.is_empty() {
        exchange.sent(Kind::Close, true, Undo::Nothing);
        put(&mut end.out, b'C', |out| {
            out.put_u8(b'P');
            put_cstr(out, portal);
        });
    }
}
