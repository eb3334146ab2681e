//! Handles the messages that prepare, describe and close a client's statements and portals.

use std::rc::Rc;

use bytes::BufMut;
use quorate_wire::Error;
use quorate_wire::frame::{put, take_cstr};

use super::Message;
use crate::client::message_group;
use crate::pool::server::Unnamed;
use crate::protocol::commit_floor;
use crate::protocol::exchange::{Kind, Undo, Whose};
use crate::relay::prepare::{self, described_types};
use crate::relay::quorum_wait::Lowered;
use crate::relay::{Relay, own_answers, transaction_id};
use crate::transaction::Pin;

impl Relay<'_> {
    /// Passes on a text that is too long to be prepared again elsewhere, and pins the client.
    fn parse_long(&mut self, message: Message<'_>) {
        let name = message.body.split(|byte| *byte == 0).next().unwrap_or_default();
        let mut whose = Whose::Ours;
        if name.is_empty() {
            self.client.statements.remove_unnamed();
            self.server.unnamed = Some(Unnamed::Long);
        } else if self.client.statements.is_full() {
            return own_answers::reject_too_many(self.server);
        } else if self.client.statements.insert_long(name, message.len) {
            whose = Whose::Named(name.into());
        }
        self.client.pin(Pin::Long);
        self.client.transaction.after_unknown();
        self.quorum_wait.may_be(Lowered::WhilePinned);
        self.server.exchange.sent(Kind::Parse, false, Undo::Parsed(whose));
        self.pass(message);
    }

    pub(super) fn parse(&mut self, message: Message<'_>) -> Result<(), Error> {
        if !message.is_whole() {
            self.parse_long(message);
            return Ok(());
        }
        let worker = Rc::clone(self.worker);
        let (name, statement) =
            message_group::parse(self.client, &mut worker.statements.borrow_mut(), message.body)?;
        self.record_description(Some(&statement));
        let floor = self.client.account.spec().floor;
        let lowers = || commit_floor::lowers(&statement.script, &statement.text, floor);
        let aborted = own_answers::unreported_abort(self.client, &statement.script);
        if let Some(report) = aborted.or_else(|| Some(lowers()?.report(floor))) {
            if name.is_empty() {
                // As in PostgreSQL, a Bind after the failed Parse must not run the former statement.
                self.client.statements.remove_unnamed();
                self.server.unnamed = None;
            }
            own_answers::fail(self.server, &report);
            return Ok(());
        }
        // Not at the Bind, when the answer to this Parse would be outstanding.
        let Self { worker, client, server, flow, .. } = self;
        if transaction_id::in_pipeline(worker, client, server, flow, &statement.script)
            && !message.behind.starts_with(b"B")
        {
            // If this Parse were left out, `pg_stat_activity` would keep showing the query for the ID.
            server.prepared.doubt(&statement);
        }
        if name.is_empty() {
            self.client.statements.insert_unnamed(&statement);
            if prepare::may_share(self.client, self.server, &statement) {
                self.preparer.prepare(
                    self.client,
                    self.server,
                    &statement,
                    self.client.statements.present_unnamed(),
                );
            } else {
                prepare::prepare_unnamed(self.client, self.server, &statement, false);
            }
            return Ok(());
        }
        if self.client.statements.is_taken(name) {
            own_answers::reject_duplicate(self.server, name, &statement);
            return Ok(());
        }
        if self.client.statements.is_full() {
            own_answers::reject_too_many(self.server);
            return Ok(());
        }
        self.client.statements.insert(name, Rc::clone(&statement));
        self.preparer.prepare(self.client, self.server, &statement, Whose::Named(name.into()));
        Ok(())
    }

    pub(super) fn describe(&mut self, message: Message<'_>) -> Result<(), Error> {
        if let Some((b'S', mut rest)) = message.body.split_first().map(|(k, r)| (*k, r)) {
            let name = take_cstr(&mut rest, "a Describe message")?;
            self.preparer.renew(self.worker, self.client, self.server, name);
            let statement = self.client.statements.get(name).cloned();
            self.record_description(statement.as_deref());
            described_types::before_describe(self.client, self.server, name);
            if let (Some(server_name), Some(statement)) =
                (self.preparer.name_on_server(self.client, self.server, name), statement)
            {
                let shared =
                    (!server_name.is_empty()).then(|| self.server.prepared.made(&statement));
                let undo = Undo::ServerDescription { statement, name: Some(name.into()), shared };
                self.server.exchange.sent(Kind::DescribeStatement, false, undo);
                put(&mut self.server.end.out, b'D', |out| {
                    out.put_u8(b'S');
                    out.put_slice(&server_name);
                    out.put_u8(0);
                });
                return Ok(());
            }
            if own_answers::is_foreign(self.client, self.server, name) {
                own_answers::reject_unknown(self.server, name);
                return Ok(());
            }
        }
        self.extended(Kind::Describe, message);
        Ok(())
    }

    pub(super) fn close(&mut self, message: Message<'_>) -> Result<(), Error> {
        if let Some((b'S', mut rest)) = message.body.split_first().map(|(k, r)| (*k, r)) {
            let name = take_cstr(&mut rest, "a Close message")?;
            if name.is_empty() {
                self.client.statements.remove_unnamed();
                self.server.unnamed = None;
            } else if let Some(undo) = self.client.statements.remove(name) {
                self.server.exchange.sent(Kind::Closed, false, undo);
                return Ok(());
            } else if own_answers::is_foreign(self.client, self.server, name) {
                self.server.exchange.sent(Kind::Closed, false, Undo::Nothing);
                return Ok(());
            }
        }
        if matches!(self.client.handle.pin.get(), Some(Pin::Cursor | Pin::Prepared))
            && message.body.get(1) != Some(&0)
        {
            self.client.transaction.may_unpin();
        }
        self.extended(Kind::Close, message);
        Ok(())
    }
}
