//! Keeps the parameters and result columns of prepared statements as their clients know them.
//!
//! PostgreSQL determines parameter types when a statement is prepared, and keeps them. It rejects a
//! statement whose result columns have changed since. Many drivers (pgjdbc, asyncpg, Npgsql) ask
//! for both once, and encode and decode by them ever after.
//!
//! On another connection, the gateway prepares the statement again. The tables may have changed by
//! then, and the client would silently misread its rows. So the gateway prepares it with the first
//! parameter types, and rejects changed columns as PostgreSQL does.

use std::rc::Rc;

use bytes::{BufMut, BytesMut};
use quorate_wire::backend::ERROR;
use quorate_wire::frame::{HEADER, body_len, put};

use crate::protocol::exchange::{Kind, ServerDescription, Undo, Whose};
use crate::protocol::prepared_statements::Statement;
use crate::relay::Relay;

/// PostgreSQL's own error. Drivers recognize it by the name of the C function in it.
const CHANGED: &[u8] = b"SERROR\0VERROR\0C0A000\0Mcached plan must not change result type\0\
    RRevalidateCachedQuery\0\0";

/// Whether the client asks for a description of the portal after a Bind.
fn describes_portal(mut behind: &[u8]) -> bool {
    while let Some(header) = behind.first_chunk::<HEADER>()
        && let Ok(len) = body_len(header)
        && let Some((message, rest)) = behind.split_at_checked(HEADER + len)
    {
        match header[0] {
            b'D' => return message.get(HEADER) == Some(&b'P'),
            b'H' => behind = rest,
            _ => return false,
        }
    }
    false
}

/// Whether a Bind gives each result column its own format.
fn formats_each_column(bind: &[u8]) -> bool {
    let number = |at: &mut &[u8]| -> Option<usize> {
        let (n, rest) = at.split_first_chunk::<2>()?;
        *at = rest;
        Some(usize::from(u16::from_be_bytes(*n)))
    };
    let count = || {
        let mut rest = bind.splitn(3, |byte| *byte == 0).nth(2)?;
        let formats = number(&mut rest)?;
        rest = rest.get(2 * formats..)?;
        for _ in 0..number(&mut rest)? {
            let (len, behind) = rest.split_first_chunk::<4>()?;
            // A null value has length -1 and no bytes.
            rest = behind.get(usize::try_from(i32::from_be_bytes(*len)).unwrap_or(0)..)?;
        }
        number(&mut rest)
    };
    count().is_none_or(|columns| columns > 1)
}

impl Relay<'_> {
    /// Called for a Bind, with the client's messages after it. Returns whether the Bind must wait
    /// until the gateway knows what the statement takes and returns on this server.
    pub(crate) fn learns_before(&mut self, bind: &[u8], behind: &[u8]) -> bool {
        self.relied_on = false;
        // Only the Bind that waited may use it: any other one checks again.
        let learnt = self.learnt.take();
        let name = bind.split(|byte| *byte == 0).nth(1).unwrap_or_default();
        self.renew(name);
        let Some(statement) = self.client.known(name).cloned() else { return false };
        // Code may have changed the tables or settings that the statement depends on.
        let is_over = self.client.transaction.has_residue() && self.made(&statement).is_none();
        let here = self.server.prepared.told(&statement).filter(|_| !is_over);
        let Some(told) = self.client.takes(name) else {
            // The client was told nothing yet: the first server to use the statement decides.
            if let Some(here) = here.filter(|_| !name.is_empty()).cloned() {
                self.client.tell(name, &statement, &here);
                self.taken_over.push(name.into());
            }
            return false;
        };
        if here == Some(told) || name.is_empty() && self.server.has_unnamed(&statement) {
            return false;
        }
        let relies = statement.script.returns_rows
            && (!describes_portal(behind) || formats_each_column(bind));
        let same = here.filter(|here| here.parameters == told.parameters);
        if let Some(here) = same.filter(|_| !relies).cloned() {
            // The client will get a new description.
            self.client.tell(name, &statement, &here);
            return false;
        }
        if self.server.exchange.skips() {
            return false;
        }
        let told = Rc::clone(told);
        if learnt.is_some_and(|learnt| Rc::ptr_eq(&learnt, &statement)) {
            self.relied_on = true;
            return false;
        }
        self.make(&statement, Whose::Ours, Some(&told));
        if relies {
            put(&mut self.server.end.out, b'H', |_| {});
            (self.learns, self.learnt) = (true, Some(statement));
        }
        relies
    }

    /// The descriptions taken from this server may be outdated.
    pub(crate) fn forget_taken_over(&mut self) {
        for name in self.taken_over.drain(..) {
            self.client.statements.untell(&name);
        }
    }

    /// Before a Describe: makes sure that the statement has the parameter types that the client
    /// knows.
    pub(crate) fn has_as_told(&mut self, name: &[u8]) {
        let (Some(statement), Some(told)) = (self.client.known(name), self.client.takes(name))
        else {
            return;
        };
        let here = self.server.prepared.told(statement);
        let takes = here.is_some_and(|here| here.parameters == told.parameters);
        if takes || name.is_empty() && self.server.has_unnamed(statement) {
            return;
        }
        let (statement, told) = (Rc::clone(statement), Rc::clone(told));
        self.make(&statement, Whose::Ours, Some(&told));
    }

    /// Fails the client's statement, as its result columns have changed.
    pub(crate) fn changed(&mut self) {
        let mut report = BytesMut::new();
        put(&mut report, ERROR, |out| out.put_slice(CHANGED));
        self.fail_with(report.freeze());
    }

    /// Requests a description of a statement that the server was just told to prepare. `name` is
    /// the client's name, if the statement was prepared for the client.
    pub(crate) fn describe_shared(&mut self, statement: &Rc<Statement>, name: Option<Box<[u8]>>) {
        let shared = Some(self.server.prepared.made(statement));
        let undo = Undo::ServerDescription { statement: Rc::clone(statement), name, shared };
        self.server.exchange.sent(Kind::DescribeStatement, true, undo);
        put(&mut self.server.end.out, b'D', |out| {
            out.put_u8(b'S');
            out.put_slice(&statement.name);
            out.put_u8(0);
        });
    }

    /// Stores a description from the server.
    pub(crate) fn told(&mut self, told: &ServerDescription) {
        if let Some(made) = told.shared {
            self.server.prepared.tell(&told.statement, made, &told.is);
        }
        if let Some(name) = &told.name {
            self.client.tell(name, &told.statement, &told.is);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bind_may_format_each_column() {
        let bind = |rest: &[u8]| [b"portal\0s\0", rest].concat();
        // No parameter formats; a value of two bytes and a null value; then the result formats.
        let values = b"\0\0\0\x02\0\0\0\x02ab\xff\xff\xff\xff";
        assert!(!formats_each_column(&bind(&[&values[..], b"\0\0"].concat())));
        assert!(!formats_each_column(&bind(&[&values[..], b"\0\x01\0\x01"].concat())));
        assert!(formats_each_column(&bind(&[&values[..], b"\0\x02\0\x01\0\x01"].concat())));
        assert!(formats_each_column(&bind(values)), "a truncated message may contain any formats");
    }
}
