//! Handles the messages of a client: what each does to the session, and what the server gets.

use std::rc::Rc;

use bytes::{BufMut, BytesMut};
use quorate_wire::Error;
use quorate_wire::backend::{Report, Status};
use quorate_wire::frame::{HEADER, body_len, put, take_cstr};
use quorate_wire::sql::{Leaves, Script, Verb};

use crate::client::message_group::{self, Peeked};
use crate::limits;
use crate::pool::server::Part;
use crate::protocol::commit_floor;
use crate::protocol::exchange::{Kind, Undo};
use crate::protocol::flow::Wait;
use crate::protocol::group::{Effect, Group};
use crate::protocol::partial_message::PartialMessage;
use crate::relay::prepare::described_types::{self, Columns};
use crate::relay::quorum_wait::Lowered;
use crate::relay::statement_effects::DEALLOCATE;
use crate::relay::{Relay, directives, own_answers, prelude, transaction_id};

mod statements;

/// Why [`Relay::upstream`] stopped.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Up {
    /// It needs more bytes, or what comes next has to wait.
    More,
    /// The next message must wait for the server's answers, even if the client sends more.
    Waits,
    /// The client sent a Terminate.
    Left,
    /// A replica must not serve the group that begins here.
    Elsewhere(Needs),
    /// The next message needs a [`prelude`].
    Prelude,
}

/// Why a replica must not serve the next statement of its transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    /// The statement may write, or leaves session state.
    Writer,
    /// The client now requires data that the replica may lack.
    NewerData,
}

/// A message of a client, as much of it as is there.
#[derive(Clone, Copy)]
struct Message<'a> {
    tag: u8,
    /// Length of the whole body.
    len: usize,
    /// The body as far as it is there.
    body: &'a [u8],
    /// The client's bytes after it.
    behind: &'a [u8],
}

impl Message<'_> {
    fn is_whole(&self) -> bool {
        self.body.len() == self.len
    }

    /// Estimates a number for the whole message from the number in the part that is there.
    fn extrapolate(&self, seen: u32) -> u32 {
        if self.is_whole() {
            return seen;
        }
        let times = self.len.div_ceil(self.body.len().max(1));
        seen.saturating_mul(u32::try_from(times).unwrap_or(u32::MAX))
    }
}

/// How much of a message must be there before anything is done with it.
fn needed(tag: u8, len: usize) -> usize {
    match tag {
        b'Q' => len.min(limits::QUERY_SEEN),
        b'P' if len <= limits::PARSE_MAX => len,
        b'P' | b'B' => len.min(limits::NAMES_SEEN),
        b'D' | b'E' | b'C' | b'H' | b'S' | b'X' | b'c' => len.min(limits::NAMES_SEEN),
        _ => 0,
    }
}

impl Relay<'_> {
    /// Handles bytes of the client; returns how many.
    pub(crate) fn upstream(&mut self, input: &[u8]) -> Result<(usize, Up), Error> {
        let mut at = 0;
        loop {
            if !self.client.input.partial.is_complete() {
                at += self.client.input.partial.take(&input[at..], &mut self.server.end.out);
            }
            let full = self.server.end.out.len() >= limits::PENDING_MAX;
            if !self.client.input.partial.is_complete() || full || self.awaits_answer() {
                return Ok((at, Up::More));
            }
            if self.server.exchange.owes_most() {
                self.server.flush();
                return Ok((at, Up::Waits));
            }
            let rest = &input[at..];
            let Some(header) = rest.first_chunk::<HEADER>() else { return Ok((at, Up::More)) };
            let (tag, len) = (header[0], body_len(header)?);
            if rest.len() < HEADER + needed(tag, len) {
                return Ok((at, Up::More));
            }
            let n = (HEADER + len).min(rest.len());
            let message = Message { tag, len, body: &rest[HEADER..n], behind: &rest[n..] };
            if tag == b'X' {
                return Ok((at + n, Up::Left));
            }
            if let Some(up) = self.before(&message) {
                return Ok((at, up));
            }
            if self.must_wait(&message) || self.sends_own_before(&message) {
                return Ok((at, Up::Waits));
            }
            let columns = match tag {
                b'B' => {
                    let Self { worker, client, server, preparer, .. } = self;
                    preparer.before_bind(worker, client, server, message.body, &rest[n..])
                }
                _ => Columns::AsExpected,
            };
            if columns == Columns::Unknown {
                self.flow.begin(Wait::Description);
                return Ok((at, Up::Waits));
            }
            if !self.flow.is_routed()
                && self.server.part == Part::Replica
                && !self.server.exchange.skips()
            {
                let Some(group) = self.next_group(rest)? else { return Ok((at, Up::More)) };
                if let Some(needs) = self.belongs_elsewhere(&group) {
                    // Behind a Flush the client may still wait for answers of this server's.
                    let owes = self.server.exchange.owed().next().is_some();
                    return Ok((at, if owes { Up::Waits } else { Up::Elsewhere(needs) }));
                }
                self.flow.after_routing();
            }
            self.client.input.partial = PartialMessage::new(HEADER + len - n);
            at += n;
            match self.preludes.with_real_pids(self.client, tag, message.body) {
                None => self.message(message, columns)?,
                Some(body) => {
                    self.client.input.peeked.query = None;
                    self.message(Message { len: body.len(), body: &body, ..message }, columns)?;
                }
            }
            self.preludes.after_message();
        }
    }

    /// Why a message that runs a statement must wait for a prelude.
    #[inline]
    fn before(&mut self, message: &Message<'_>) -> Option<Up> {
        match message.tag {
            _ if self.server.exchange.skips() => None,
            b'Q' if message.is_whole() => {
                let script = Some(self.script(message)).filter(prelude::may_need)?;
                let Self { worker, client, server, preludes, .. } = self;
                preludes.before(worker, client, server, &script, text(message.body), b"")
            }
            b'B' => {
                let mut parts = message.body.splitn(3, |byte| *byte == 0);
                let statement = self.client.statements.get(parts.nth(1)?)?;
                let statement =
                    prelude::may_need(&statement.script).then(|| Rc::clone(statement))?;
                let values = parts.next().filter(|_| message.is_whole());
                if values.is_none()
                    && statement.script.names_processes
                    && message.len <= limits::BRIEF_MAX
                {
                    return Some(Up::More);
                }
                let Self { worker, client, server, preludes, .. } = self;
                let values = values.unwrap_or_default();
                preludes.before(worker, client, server, &statement.script, &statement.text, values)
            }
            _ => None,
        }
    }

    /// The classification of the client's next message, a simple query. It is kept until the query
    /// is passed on.
    #[inline]
    fn script(&mut self, message: &Message<'_>) -> Script {
        let sql = text(message.body);
        match self.client.input.peeked.query {
            Some((len, script)) if len == sql.len() && message.is_whole() => script,
            _ => {
                let script = message_group::classify(self.client, sql, message.is_whole());
                self.client.input.peeked.query = message.is_whole().then_some((sql.len(), script));
                script
            }
        }
    }

    fn next_group(&mut self, input: &[u8]) -> Result<Option<Group>, Error> {
        let statements = &mut self.worker.statements.borrow_mut();
        message_group::look(self.client, statements, input, &mut Peeked::default())
    }

    /// Whether the writer must continue a transaction from a replica, because of its next group.
    /// The group may pin the client, or need data that the replica may lack. Or it may write, and
    /// the transaction can be repeated.
    fn belongs_elsewhere(&mut self, group: &Group) -> Option<Needs> {
        if self.server.exchange.status != Status::InTransaction {
            return None;
        }
        if directives::needs_newer_data(self.worker, self.client, self.server, group) {
            return Some(Needs::NewerData);
        }
        let moves = group.has(Effect::NeedsWriter)
            && self.client.transaction.recording().moves_with(group.only.sets_modes());
        let writes = self.client.options.only_reads.is_none()
            && (group.has(Effect::Prepares) || group.has(Effect::ActsOnServer) || moves);
        (group.has(Effect::Pins) || writes).then_some(Needs::Writer)
    }

    /// Whether a message must wait for outstanding answers, because it clears statements that they
    /// refer to, or uses a name that they decide about.
    fn must_wait(&self, message: &Message<'_>) -> bool {
        // Many answers may be outstanding, so they are searched only where it matters.
        let looks = match message.tag {
            b'Q' | b'P' | b'B' => true,
            b'D' | b'C' => {
                self.client.statements.has_unanswered_changes() || message.body.starts_with(b"S\0")
            }
            _ => false,
        };
        if !looks || !self.server.exchange.owes_end() {
            return false;
        }
        let clears = |script: &Script| {
            matches!(script.first, Verb::Discard(_) | Verb::Deallocate(_))
                || script.leaves.has(Leaves::CLEARS_ALL)
        };
        let mut strings = message.body.split(|b| *b == 0);
        match message.tag {
            b'Q' => {
                let first = message.body.first();
                first.is_some_and(|b| !b.is_ascii_alphabetic() || b | 0x20 == b'd')
                    && clears(&message_group::classify(
                        self.client,
                        text(message.body),
                        message.is_whole(),
                    ))
            }
            b'P' => {
                let name = strings.next().unwrap_or_default();
                !name.is_empty() && self.server.exchange.decides(name)
            }
            b'B' => {
                let name = strings.nth(1).unwrap_or_default();
                self.client.statements.get(name).is_some_and(|statement| clears(&statement.script))
                    || (self.client.statements.has_unanswered_changes() || name.is_empty())
                        && self.server.exchange.decides(name)
            }
            b'D' | b'C' => {
                let name = strings.next().and_then(|said| said.strip_prefix(b"S"));
                name.is_some_and(|name| self.server.exchange.decides(name))
            }
            _ => false,
        }
    }

    /// Whether a query waits, because the gateway first sets the session's token, or asks for the
    /// ID of its transaction.
    fn sends_own_before(&mut self, message: &Message<'_>) -> bool {
        if message.tag != b'Q' {
            return false;
        }
        let script = self.script(message);
        let sql = text(message.body);
        let Self { worker, client, server, flow, .. } = self;
        if directives::sends_token_before(worker, client, server, flow, &script, sql) {
            return true;
        }
        server.exchange.status == Status::InTransaction
            && client.transaction.looks_for_id()
            && transaction_id::before_query(worker, client, server, flow, &script)
    }

    fn message(&mut self, message: Message<'_>, columns: Columns) -> Result<(), Error> {
        if self.server.exchange.skips() && message.tag != b'S' {
            self.client.input.peeked.query = None;
            return Ok(());
        }
        match message.tag {
            b'Q' => self.query(message),
            b'F' => {
                self.server.exchange.sent(Kind::Query, false, Undo::Nothing);
                self.client.transaction.after_function_call();
                self.quorum_wait.may_be(Lowered::InTransaction);
                self.flow.end_group();
                self.pass(message);
            }
            b'P' => self.parse(message)?,
            b'B' => self.bind(message, columns)?,
            b'D' => self.describe(message)?,
            b'C' => self.close(message)?,
            b'E' => self.execute(message),
            b'S' => self.sync(message),
            b'c' | b'f' => {
                self.server.exchange.sent(Kind::CopyEnd, false, Undo::Nothing);
                self.pass(message);
            }
            b'H' => {
                self.flow.after_flush(self.server.part == Part::Replica);
                self.pass(message);
            }
            b'd' => self.pass(message),
            b'p' => {}
            _ => return Err(Error::Invalid { what: "the message type" }),
        }
        Ok(())
    }

    /// Sends a message as it is; the rest of its body follows as it comes.
    fn pass(&mut self, message: Message<'_>) {
        self.client.input.partial.pass_on();
        put_header(&mut self.server.end.out, message.tag, message.len);
        self.server.end.out.put_slice(message.body);
    }

    fn extended(&mut self, kind: Kind, message: Message<'_>) {
        self.server.exchange.sent(kind, false, Undo::Nothing);
        self.pass(message);
    }

    fn query(&mut self, message: Message<'_>) {
        let sql = text(message.body);
        let script = self.script(&message);
        self.client.input.peeked.query = None;
        self.client.statements.remove_unnamed();
        self.server.unnamed = None;
        let floor = self.client.account.spec().floor;
        if let Some(lowers) = commit_floor::lowers(&script, sql, floor) {
            return self.reject_query(&lowers.report(floor));
        }
        if let Some(report) = self.rejection(&script, sql) {
            return self.reject_query(&report);
        }
        self.record_effects(&script, sql);
        self.server.exchange.query_statements = message.extrapolate(script.statements);
        // Only the answer shows whether an implicit transaction outlasts this query.
        if self.flow.has_bind() || self.server.exchange.is_implicit() {
            self.flow.barrier_after_group();
        }
        let deallocates = message.is_whole() && self.deallocates(&script, sql);
        let undo = if deallocates { self.frees(&script, sql) } else { Undo::Nothing };
        let in_pipeline = self.server.exchange.lacks_sync();
        self.server.exchange.sent(Kind::Query, false, undo);
        self.flow.end_group();
        match deallocates {
            true => put(&mut self.server.end.out, b'Q', |out| out.put_slice(DEALLOCATE)),
            false => self.pass(message),
        }
        let Self { worker, client, server, flow, .. } = self;
        transaction_id::after_group(worker, client, server, flow, in_pipeline);
    }

    fn execute(&mut self, message: Message<'_>) {
        let Self { worker, client, server, flow, token_reads, .. } = self;
        token_reads.before_execute(worker, client, server, flow, message.body);
        client.transaction.after_execute(flow.has_bind(), message.body.first() != Some(&0));
        let frees = self.preparer.take_bound_deallocation();
        let undo = frees.map_or(Undo::Nothing, |s| self.frees(&s.script, &s.text));
        self.server.exchange.sent(Kind::Execute, false, undo);
        self.pass(message);
    }

    /// Answers a simple query with an error of the gateway.
    fn reject_query(&mut self, report: &Report) {
        own_answers::fail(self.server, report);
        self.server.exchange.sent(Kind::Sync, false, Undo::Nothing);
        put(&mut self.server.end.out, b'S', |_| {});
        self.flow.end_group();
    }

    /// The error for a text that must not reach the server.
    #[inline]
    fn rejection(&mut self, script: &Script, sql: &[u8]) -> Option<Report> {
        own_answers::aborted(self.client, self.server, &mut self.flow, script)
            .or_else(|| self.preludes.take_refusal())
            .or_else(|| own_answers::forbidden(self.worker, self.client, self.server, script, sql))
    }

    fn sync(&mut self, message: Message<'_>) {
        let exchange = &self.server.exchange;
        if exchange.is_implicit()
            && exchange.status != Status::Idle
            && exchange.owes_only_sure_answers()
            && !exchange.skips()
        {
            // Right after a simple query, PostgreSQL 18 answers a Sync without committing the implicit
            // transaction. Any Parse in between makes it commit.
            own_answers::prepare_given_up(self.server);
        }
        self.server.exchange.sent(Kind::Sync, false, Undo::Nothing);
        self.flow.end_group();
        self.pass(message);
        transaction_id::after_group(self.worker, self.client, self.server, &mut self.flow, false);
    }

    fn bind(&mut self, message: Message<'_>, columns: Columns) -> Result<(), Error> {
        const WHAT: &str = "a Bind message";
        self.flow.after_bind();
        let mut rest = message.body;
        let portal = take_cstr(&mut rest, WHAT)?;
        let name = take_cstr(&mut rest, WHAT)?;
        if !portal.is_empty() && self.server.part == Part::Replica {
            self.client.transaction.after_named_portal();
        }
        if columns == Columns::Changed {
            described_types::reject_changed(self.server);
            return Ok(());
        }
        let known = self.client.statements.get(name).cloned();
        match &known {
            Some(statement) => {
                let floor = || self.client.account.spec().floor;
                if statement.script.configures
                    && let Some(lowers) = commit_floor::named_by(rest, floor())
                {
                    own_answers::fail(self.server, &lowers.report(floor()));
                    return Ok(());
                }
                if let Some(report) = self.rejection(&statement.script, &statement.text) {
                    own_answers::fail(self.server, &report);
                    return Ok(());
                }
                let Self { worker, client, server, flow, .. } = self;
                transaction_id::in_pipeline(worker, client, server, flow, &statement.script);
                self.record_effects(&statement.script, &statement.text);
                self.token_reads.after_bind(portal, statement);
                if statement.script.configures && !message.is_whole() {
                    self.quorum_wait.may_be(Lowered::InTransaction);
                }
            }
            None => self.client.transaction.after_unknown(),
        }
        let is_replaced = known.as_deref().is_some_and(|known| {
            self.deallocates_bound(known)
                || self.preludes.prepares_with_real_pids(self.client, self.server, name, known)
        });
        let server_name = if is_replaced {
            Box::default()
        } else if let Some(server_name) =
            self.preparer.name_on_server(self.client, self.server, name)
        {
            server_name
        } else {
            if own_answers::is_foreign(self.client, self.server, name) {
                own_answers::reject_unknown(self.server, name);
            } else {
                self.extended(Kind::Bind, message);
            }
            return Ok(());
        };
        self.preparer.after_bind(known);
        self.server.exchange.sent(Kind::Bind, false, Undo::Nothing);
        self.client.input.partial.pass_on();
        let len = message.len - name.len() + server_name.len();
        let out = &mut self.server.end.out;
        put_bind(out, len, (portal, &server_name, rest));
        Ok(())
    }
}

fn put_header(out: &mut BytesMut, tag: u8, len: usize) {
    out.put_u8(tag);
    out.put_u32(u32::try_from(len + 4).unwrap_or(u32::MAX));
}

/// A Bind of a statement by the name that the server knows; `len` is that of its whole body, of
/// which values may still come.
pub(crate) fn put_bind(
    out: &mut BytesMut,
    len: usize,
    (portal, name, values): (&[u8], &[u8], &[u8]),
) {
    put_header(out, b'B', len);
    for part in [portal, b"\0", name, b"\0", values] {
        out.put_slice(part);
    }
}

/// A query without its terminating zero.
fn text(body: &[u8]) -> &[u8] {
    body.strip_suffix(b"\0").unwrap_or(body)
}
